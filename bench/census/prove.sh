# Perl's prove runs tests of arithmetic with large numbers.
prepare() {
    packages perl
    mkdir t
    for file in {1..16}; do
        cat > t/$file.t << END
use Test::More; use Math::BigInt only => 'Calc';
for my \$exponent (1 .. 20) {
    my \$number = Math::BigInt->new(100 + $file)->bpow(400 + \$exponent);
    is((\$number * \$number)->bsqrt, \$number);
}
done_testing;
END
    done
    echo 'prove -j$(nproc) > output' > check
}
clean() { rm -f output; }
run() { "$@" sh check; }
result() { grep -Eo 'Tests=[0-9]+|Result: .*' output; }
