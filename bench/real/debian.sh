# One of Debian's source packages, built whole with its tests by an ordinary user. The builds are reproducible, so each run must
# give the same binary packages, to the bit.
variants() {
    cat << END
fribidi                   Autotools
libyaml                   Autotools and Doxygen
popt                      Autotools and gettext
cjson                     CMake
dav1d                     Meson
ninja-build               a script of its own
bzip2                     make
libjson-xs-perl           ExtUtils::MakeMaker
jinja2                    setuptools, pytest and Sphinx
ruby-rack                 RubyGems and Rake
lua-lpeg                  dh-lua
golang-github-pkg-errors  go
END
}
prepare() {
    packages build-essential fakeroot
    # Lists of its own, so that those of the system stay as they are.
    local lists=$STORE/../debian-lists
    local apt=(apt-get -qq -y -o Dir::Etc::SourceList="$lists/sources" -o Dir::Etc::SourceParts=- -o Dir::State::Lists="$lists/lists")
    if [ ! -e "$lists/complete" ]; then
        mkdir -p "$lists/lists/partial"
        (. /etc/os-release; for suite in "debian $VERSION_CODENAME"{,-updates} "debian-security $VERSION_CODENAME-security"; do
            printf '%s http://deb.debian.org/%s main\n' deb "$suite" deb-src "$suite"
        done) > "$lists/sources"
        "${apt[@]}" update
        touch "$lists/complete"
    fi
    "${apt[@]}" -o APT::Sandbox::User=root source --download-only "$VARIANT"
    DEBIAN_FRONTEND=noninteractive "${apt[@]}" build-dep --no-install-recommends "$VARIANT"
}
# Test suites expect that permissions count.
ordinary_user=65534
clean() { rm -rf build; mkdir -p build/home; dpkg-source -q -x --no-copy ./*.dsc build/source 2> /dev/null; }
run() {
    [ "${1:-}" != exec ] || shift
    cd build/source
    as_ordinary_user env HOME="$work/build/home" TMPDIR=/tmp LANG=C.UTF-8 "$@" dpkg-buildpackage -b -uc
}
result() { cat build/*.deb | cksum; }
