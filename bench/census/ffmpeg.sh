# One video, by the threads of x264. The bits depend on the number of threads, so the result is the number of frames.
prepare() {
    packages ffmpeg
    ffmpeg -v error -f lavfi -i testsrc2=s=1280x720 -f lavfi -i sine -t 12 -preset ultrafast in.mp4
}
has_threads() { :; }
clean() { rm -f out.mp4; }
run() { "$@" ffmpeg -i in.mp4 -c:v libx264 -crf 23 out.mp4; }
result() { ffprobe -v error -count_frames -show_entries stream=nb_read_frames out.mp4; }
