# A bootstrap in R, by forked workers.
prepare() {
    packages r-base-core
    cat > boot.R << 'END'
library(parallel)
set.seed(1)
data <- data.frame(matrix(rnorm(25000), 5000))
data$y <- rbinom(5000, 1, plogis(data$X1))
fit <- function(seed) {
    set.seed(seed)
    coef(glm(y ~ ., binomial, data[sample(5000, replace = TRUE), ]))
}
write.csv(do.call(rbind, mclapply(1:480, fit, mc.cores = detectCores())), "out.csv")
END
}
clean() { rm -f out.csv; }
run() { "$@" Rscript boot.R; }
result() { cksum out.csv; }
