# Text from scanned pages, by GNU parallel. Each Tesseract has one thread, as its manual advises.
prepare() {
    packages tesseract-ocr imagemagick fonts-dejavu-core parallel
    for page in {1..24}; do
        text=$(sed -n "$((page * 12)),+9p" /usr/share/common-licenses/GPL-3)
        convert -size 1300x420 xc: -font DejaVu-Serif -pointsize 28 -annotate +20+40 "$text" -depth 8 $page.png
    done
}
clean() { rm -f ./*.txt; }
run() { OMP_THREAD_LIMIT=1 "$@" parallel tesseract {} {.} ::: ./*.png; }
result() { cat ./*.txt | cksum; }
