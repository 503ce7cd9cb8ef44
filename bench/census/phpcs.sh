# PHP_CodeSniffer checks its own sources, in forked workers.
prepare() {
    packages php-cli php-xml php-codesniffer
    for copy in 1 2; do cp -r /usr/share/php/PHP/CodeSniffer/src app$copy; done
    echo 'phpcs --parallel=$(nproc) --standard=PSR12 --extensions=php --report=emacs app? > output; [ $? -le 2 ]' > check
}
clean() { rm -f output; }
run() { "$@" sh check; }
result() { grep /app output | sort | cksum; }
