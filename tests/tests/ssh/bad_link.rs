//! Real jobs over a link like a bad Wi-Fi: 1 % loss, 5 to 80 ms, outages of up to two minutes, and a change of address.

use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use homenode_tests::Random;
use testbed::cable::{Cable, Shape};
use testbed::cluster::Said;

use super::site::Site;

/// Hashes in a pool until there is a file `over`, and prints the results that it has got. Each task adds a line to `progress`.
const POOL: &str = "import hashlib, multiprocessing, os
def work(n): return hashlib.pbkdf2_hmac('sha256', bytes([n]), b'', 50_000).hex()
with multiprocessing.Pool(3) as pool, open('progress', 'w', 1) as progress:
    results = set()
    while not results or not os.path.exists('over'):
        for result in pool.imap(work, range(6)): results.add(result); print('task', file=progress)
print(sorted(results))";

/// Chooses the congestion control of most machines. BBR would hide what loss costs.
const CUBIC: &str = "ip route change 10.77.0.0/24 dev eth0 congctl cubic";

/// Returns a script that builds a crate of this workspace with serde and syn behind `prefix`, again and again until there is a file `over`.
/// It prints the digests that the libraries have had.
fn build(prefix: &str) -> String {
    format!(
        r#"export CARGO_HOME='{}' PATH=$PWD/toolchain/bin:$PATH CARGO_INCREMENTAL=0
        {prefix} bash -c 'until rm -rf target; cargo build --frozen --manifest-path "$0" --target-dir target -p homenode-reasons || echo failed
            cksum target/debug/deps/*.rlib; [ -e over ]; do :; done' '{}/Cargo.toml' 2> cargo | sort -u"#,
        std::env::var("CARGO_HOME").unwrap_or_else(|_| std::env::var("HOME").unwrap() + "/.cargo"),
        env!("CARGO_MANIFEST_DIR"),
    )
}

#[test]
fn campaign_of_cargo_and_a_pool_over_a_bad_link() {
    let Some(site) = Site::of(1) else { return };
    std::fs::write(site.path("pool.py"), POOL).unwrap();
    // In another user's closed home the compiler would be private, and cross the bad link for each job.
    let public = format!(
        "mkdir toolchain; mount --bind \"$(dirname '{}')/..\" toolchain; : > over",
        env!("CARGO")
    );
    site.sh(1, &public);
    let native = [
        site.sh(1, &build("")),
        site.sh(1, "python3 pool.py; rm over progress"),
    ];
    // The compiler is on the host, and no more than a packet is lost at a time.
    site.sh(1, "mosexec --ssh h2 --lock toolchain/bin/rustc --version");
    (1..=2)
        .for_each(|host| _ = site.sh(host, &format!("ip link set eth0 gso_max_segs 1; {CUBIC}")));
    let shape = |ms: u64| Shape {
        loss: 0.01,
        ..Shape::new(ms as f64, 100.0)
    };
    let cable = site
        .network
        .splice(2, |ends| Cable::between(ends, shape(5)).unwrap());
    std::thread::scope(|scope| {
        let jobs = scope.spawn(|| run_with_outages(&site));
        let mut random = Random::new(homenode_tests::seed());
        while !jobs.is_finished() {
            cable.reshape(shape(5 + random.below(76)));
            sleep(Duration::from_millis(500));
        }
        assert_eq!(jobs.join().unwrap(), native);
    });
}

/// Returns the outputs of the build and of the pool, and prints how soon they have gone on after each outage.
fn run_with_outages(site: &Site) -> [String; 2] {
    let mut cargo = site.spawn(1, &build("mosexec --linger 0 --ssh h2 -j2 --spare-home"));
    let pool = site.spawn(1, "mosexec --ssh h2 --lock python3 pool.py 2> pool");
    let count = |name, text| {
        std::fs::read_to_string(site.path(name))
            .unwrap_or_default()
            .matches(text)
            .count()
    };
    site.await_text("progress", "task", 6);
    for (round, seconds) in [5, 13, 120, 30, 13, 60].into_iter().enumerate() {
        site.await_guest(2, "rustc");
        site.network.cut(1);
        sleep(Duration::from_secs(seconds));
        if round == 3 {
            // From here on the lanes are tunnelled.
            site.network.renumber(1, Ipv4Addr::new(10, 77, 0, 99));
            site.sh(1, CUBIC);
        }
        let (tasks, reported) = (count("progress", "task"), count("cargo", "is silent"));
        site.network.mend(1);
        let since = Instant::now();
        site.await_text("progress", "task", tasks + 1);
        let of_pool = since.elapsed();
        while count("cargo", "is back") < reported && cargo.try_wait().unwrap().is_none() {
            sleep(Duration::from_millis(20));
        }
        println!(
            "after {seconds} s: the pool goes on in {of_pool:.1?}, the build has its host by {:.1?}",
            since.elapsed()
        );
        site.await_text("progress", "task", tasks + 18);
    }
    site.sh(1, ": > over");
    let (pool, cargo) = (Said::at_end_of(pool), cargo.wait_with_output().unwrap());
    print!("{}", site.sh(1, "cat cargo pool"));
    [String::from_utf8(cargo.stdout).unwrap(), pool.ok()]
}
