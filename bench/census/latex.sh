# make has pdfLaTeX draw figures with pgfplots.
prepare() {
    packages make texlive-latex-base texlive-pictures
    for figure in {1..8}; do
        cat > $figure.tex << END
\\documentclass{article} \\usepackage{pgfplots} \\begin{document}
\\begin{tikzpicture} \\begin{axis} \\addplot3[surf, samples=24] {sin($figure * 10 * x) * y}; \\end{axis} \\end{tikzpicture}
\\end{document}
END
    done
    printf 'all: $(patsubst %%.tex,%%.pdf,$(wildcard *.tex))\n%%.pdf: %%.tex\n\tpdflatex -interaction=batchmode $<\n' > Makefile
}
clean() { rm -f ./*.{pdf,aux,log}; }
run() { SOURCE_DATE_EPOCH=0 FORCE_SOURCE_DATE=1 "$@" make -s; }
result() { cat ./*.pdf | cksum; }
