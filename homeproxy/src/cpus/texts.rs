//! The kernel's texts about CPUs. Pure.

use protocol::messages::cpus::{CPUS_MAX, CpuNumbers};

/// The lines of `/proc/cpuinfo` that say where a CPU is.
const PLACE_KEYS: [&str; 7] = [
    "processor",
    "physical id",
    "siblings",
    "core id",
    "cpu cores",
    "apicid",
    "initial apicid",
];

/// The list format of cpuset(7).
pub(super) fn list(cpus: &CpuNumbers) -> String {
    let cpus = Vec::from_iter(cpus);
    let ranges = cpus.chunk_by(|a, b| *b - *a == 1).map(|range| match range {
        [first, .., last] => format!("{first}-{last}"),
        _ => range[0].to_string(),
    });
    Vec::from_iter(ranges).join(",")
}

/// The mask format of cpuset(7), for so many `possible` CPUs.
pub(super) fn mask(cpus: &CpuNumbers, possible: u16) -> String {
    let digits = usize::from(possible).div_ceil(4);
    let bits = bits(cpus, digits.div_ceil(2));
    let digit = |at: usize| {
        let comma = if at > 0 && at.is_multiple_of(8) {
            ","
        } else {
            ""
        };
        format!("{:x}{comma}", bits[at / 2] >> (at % 2 * 4) & 0xf)
    };
    (0..digits).rev().map(digit).collect()
}

/// A `cpu_set_t` of so many bytes.
pub(super) fn bits(cpus: &CpuNumbers, bytes: usize) -> Vec<u8> {
    let mut bits = vec![0; bytes];
    for cpu in cpus {
        if let Some(byte) = bits.get_mut(usize::from(cpu / 8)) {
            *byte |= 1 << (cpu % 8);
        }
    }
    bits
}

/// `/proc/PID/status` with this affinity.
pub(super) fn status(text: &str, cpus: &CpuNumbers, possible: u16) -> String {
    let shown = |line: &str| match key(line) {
        "Cpus_allowed" => format!("Cpus_allowed:\t{}\n", mask(cpus, possible)),
        "Cpus_allowed_list" => format!("Cpus_allowed_list:\t{}\n", list(cpus)),
        _ => line.to_owned(),
    };
    text.split_inclusive('\n').map(shown).collect()
}

/// `/proc/cpuinfo` with the CPUs of the host. Model and features stay home's: a program that relied on others could not migrate home.
pub(super) fn description(home: &str, host: &str) -> String {
    let model = home.split("\n\n").next().unwrap_or_default();
    let mut text = String::new();
    for cpu in host.split_terminator("\n\n").take(CPUS_MAX.into()) {
        for line in model.lines() {
            let of_host = || cpu.lines().find(|other| key(other) == key(line));
            let place = PLACE_KEYS.contains(&key(line)).then(of_host).flatten();
            text.extend([place.unwrap_or(line), "\n"]);
        }
        text.push('\n');
    }
    text
}

/// `/proc/stat` with the CPUs of the host. The rest, such as the time of the boot, stays home's.
pub(super) fn times(home: &str, host: &str) -> String {
    let cpus = host.lines().filter(|line| line.starts_with("cpu"));
    let rest = home.lines().filter(|line| !line.starts_with("cpu"));
    cpus.chain(rest).flat_map(|line| [line, "\n"]).collect()
}

fn key(line: &str) -> &str {
    line.split(':').next().unwrap_or_default().trim_end()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_are_written_as_the_kernel_writes_them() {
        let cpus = CpuNumbers::from([0, 1, 2, 5, 32, 33]);
        assert_eq!(list(&cpus), "0-2,5,32-33");
        assert_eq!(mask(&cpus, 34), "3,00000027");
        assert_eq!(mask(&cpus, 64), "00000003,00000027");
        assert_eq!(bits(&cpus, 2), [0x27, 0]);
        assert_eq!(list(&CpuNumbers::new()), "");
    }

    #[test]
    fn only_the_number_and_the_places_of_cpus_are_the_hosts() {
        let cpu = |number, flags| {
            format!("processor\t: {number}\ncore id\t\t: {number}\nflags\t\t: {flags}\n\n")
        };
        let host = cpu(0, "sse avx512f") + &cpu(1, "sse avx512f");
        assert_eq!(
            description(&cpu(0, "sse"), &host),
            cpu(0, "sse") + &cpu(1, "sse")
        );
        assert_eq!(
            times(
                "cpu  1\ncpu0 1\nbtime 5\n",
                "cpu  7\ncpu0 3\ncpu1 4\nbtime 9"
            ),
            "cpu  7\ncpu0 3\ncpu1 4\nbtime 5\n"
        );
    }
}
