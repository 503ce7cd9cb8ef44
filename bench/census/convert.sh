# Thumbnails of photos by ImageMagick. fd runs one command for each core.
prepare() {
    packages imagemagick fd-find
    convert -seed 1 -size 500x375 plasma: -resize 400% 1.jpg
    for photo in {2..48}; do convert 1.jpg -roll +$photo+$photo $photo.jpg; done
}
clean() { rm -f ./*.webp; }
run() { "$@" fdfind -e jpg -x convert {} -resize 800 -strip {.}.webp; }
result() { cat ./*.webp | cksum; }
