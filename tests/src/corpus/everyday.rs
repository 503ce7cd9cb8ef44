//! Everyday jobs: media, archives, builds and servers.

use super::{Program, job};

pub(super) const EVERYDAY: &[Program] = &[
    job(
        "ffmpeg: a film is encoded",
        "ffmpeg",
        r#"ffmpeg -v error -nostdin -f lavfi -i testsrc2=size=1280x720:rate=25:duration=12 -c:v libx264 -preset slow -threads 2 a.mp4 && cksum a.mp4"#,
    ),
    job(
        "imagemagick: a large picture",
        "imagemagick",
        r#"convert-im6 -size 2500x2500 gradient:red-blue -swirl 300 -gaussian-blur 0x4 -resize 50% rgb:- | cksum"#,
    ),
    job(
        "zstd on two threads",
        "zstd",
        r#"seq 1700000 > f; zstd -q -19 -T2 -B4M f && cksum f.zst"#,
    ),
    job(
        "xz on two threads",
        "xz-utils",
        r#"seq 6000000 > f; xz -T2 --block-size=4MiB f && cksum f.xz"#,
    ),
    job(
        "7z",
        "p7zip-full",
        r#"seq 3500000 > f; 7z a -mmt2 -bd a.7z f > /dev/null && 7z x -so a.7z | cksum"#,
    ),
    job(
        "go: a build with its libraries",
        "golang-go",
        r#"export GOCACHE=$PWD/cache GO111MODULE=off CGO_ENABLED=0
            echo 'package main; import ("fmt"; "go/types"; "encoding/json"); func main() { b, _ := json.Marshal(types.Universe.Names()); fmt.Println(string(b)) }' > m.go
            go build -a -o m m.go && ./m"#,
    ),
    job(
        "cargo: an optimised build",
        "cargo",
        r#"cargo init -q --vcs none --name m; { echo 'use std::collections::BTreeMap; fn main() {'; for i in $(seq 28); do
                echo "let m: BTreeMap<[u8; $i], String> = (0..99).map(|n| ([n % $i; $i], n.to_string())).collect(); dbg!(m.len());"; done; echo '}'; } > src/main.rs
            cargo build -q --release --offline && target/release/m 2>&1 | cksum"#,
    ),
    job(
        "ninja: C++ with many headers",
        "ninja-build g++",
        r#"printf 'rule cc\n command = g++ -O2 -c $in -o $out\nrule link\n command = g++ $in -o $out\nbuild m: link 1.o 2.o 3.o 4.o m.cc\n' > build.ninja
            for i in 1 2 3 4; do printf '#include <regex>\nint f%d() { return std::regex_match("aaa", std::regex("a{%d}")); }\n' $i $i > $i.cc; echo "build $i.o: cc $i.cc" >> build.ninja; done
            echo 'int f3(); int main() { return f3() + 6; }' > m.cc; ninja -j 2 > /dev/null || exit; ./m; echo $?"#,
    ),
    job(
        "GNU parallel",
        "parallel mawk",
        r#"parallel --will-cite -k -j 2 "mawk 'BEGIN { for (i = 0; i < 3e7; i++) s += i / {}; print s }'" ::: $(seq 16)"#,
    ),
    job(
        "sqlite: four writers in WAL mode",
        "sqlite3",
        r#"sqlite3 db 'pragma journal_mode = wal; create table t (w, s)'; for w in 1 2 3 4; do
                yes "insert into t with recursive n(i) as (select 1 union all select i + 1 from n where i < 400000) select $w, sum(i % 7) from n;" | head -n 20 | sqlite3 -cmd '.timeout 300000' db & done
            wait; sqlite3 db 'select w, count(*), sum(s) from t group by w; pragma integrity_check'"#,
    ),
    job(
        "redis: sorted sets and scripts",
        "redis-server",
        r#". ./helpers.sh; redis-server --port 0 --unixsocket $PWD/s --save '' --logfile log & await_file s; c='redis-cli -s s'
            $c -r 40 eval 'for i = 1, 100000 do redis.call("zincrby", "z", i % 13, i * 7919 % 50000) end' 0 > /dev/null; $c zrange z 0 3 withscores; $c save; $c shutdown; wait $!"#,
    ),
    job(
        "nginx: workers that compress",
        "nginx-light apache2-utils",
        r#". ./helpers.sh; port=$(port); mkdir www; seq 200000 > www/f.html; chmod 755 . ..
            echo "daemon off; pid pid; worker_processes 2; events {} http { access_log off; $(printf '%s_temp_path t; ' client_body proxy fastcgi uwsgi scgi) gzip on; gzip_comp_level 9; gzip_http_version 1.0; server { listen 127.0.0.1:$port; root www; } }" > conf
            nginx -p $PWD -e err -c $PWD/conf & await_port $port
            ab -q -n 240 -c 4 -H 'Accept-Encoding: gzip' http://127.0.0.1:$port/f.html | grep -E 'Complete|Failed|Document Length'; kill -QUIT $!; wait $!"#,
    ),
];
