# The JVM: javac compiles generated classes.
prepare() {
    command -v javac > /dev/null || packages default-jdk-headless
    mkdir src
    for class in {1..180}; do
        {
            echo "package app; import java.util.*; import java.util.stream.*; public class C$class {"
            for method in 1 2 3; do
                echo "Map<Integer, Long> f$method(List<String> words) {
                    return words.stream().collect(Collectors.groupingBy(word -> word.length(), Collectors.counting())); }"
            done
            echo '}'
        } > src/C$class.java
    done
}
has_threads() { :; }
clean() { rm -rf out; }
run() { "$@" javac -d out src/*.java; }
result() { cat out/app/* | cksum; }
