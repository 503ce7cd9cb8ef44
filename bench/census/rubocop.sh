# RuboCop checks a part of Ruby's library, in forked workers.
prepare() {
    packages rubocop
    cp -r /usr/lib/ruby/3*/rubygems/commands app
}
clean() { rm -rf cache output; }
run() { "$@" rubocop --parallel --cache-root cache --format emacs --fail-level fatal app > output; }
result() { grep /app/ output | sort | cksum; }
