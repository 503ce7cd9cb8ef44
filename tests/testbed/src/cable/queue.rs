//! One direction of a cable: when each packet arrives, and which are lost. No I/O and no clock.

use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use cluster::link::Link;
use cluster::random::Random;

/// Longest queueing delay. Further packets are dropped, as by a router.
const QUEUE_MAX: Duration = Duration::from_millis(200);

/// Properties of a cable.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Shape {
    /// Round-trip time when idle.
    pub round_trip: Duration,
    /// Bandwidth in Mbit/s: from the first end, and back.
    pub mbits: [f64; 2],
    /// Share of packets that is lost.
    pub loss: f64,
}

impl Shape {
    /// A cable without loss and with the same bandwidth both ways.
    pub fn new(milliseconds: f64, mbits: f64) -> Shape {
        Shape {
            round_trip: Duration::from_secs_f64(milliseconds / 1e3),
            mbits: [mbits; 2],
            loss: 0.0,
        }
    }

    /// The cable as the policy would know it, with home at its first end.
    pub fn link(&self) -> Link {
        let [outbound, inbound] = self.mbits.map(|mbits| mbits * 1e6 / 8.0);
        Link {
            round_trip: self.round_trip.as_secs_f64(),
            outbound,
            inbound,
        }
    }
}

impl FromStr for Shape {
    type Err = String;

    fn from_str(text: &str) -> Result<Shape, String> {
        let numbers: Result<Vec<f64>, _> = text.split(',').map(str::parse).collect();
        let (ms, out, back, percent) = match *numbers.unwrap_or_default() {
            [ms, mbits] => (ms, mbits, mbits, 0.0),
            [ms, out, back] => (ms, out, back, 0.0),
            [ms, out, back, percent] => (ms, out, back, percent),
            _ => return Err("write MS,MBIT[,MBIT_BACK[,LOSS_PERCENT]], such as 2,1000".into()),
        };
        let is_rate = |mbits| (0.01..=1e6).contains(&mbits);
        if !((0.0..=1e4).contains(&ms) && is_rate(out) && is_rate(back)) {
            return Err("a cable has up to 10000 ms, and 0.01 to 1000000 Mbit/s".into());
        }
        if !(0.0..100.0).contains(&percent) {
            return Err("the loss must be below 100 per cent".into());
        }
        Ok(Shape {
            mbits: [out, back],
            loss: percent / 100.0,
            ..Shape::new(ms, out)
        })
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [out, back] = self.mbits;
        let ms = self.round_trip.as_micros() as f64 / 1e3;
        write!(f, "{ms} ms, {out} Mbit/s")?;
        if back != out {
            write!(f, ", {back} back")?;
        }
        if self.loss > 0.0 {
            write!(f, ", {} % loss", self.loss * 100.0)?;
        }
        Ok(())
    }
}

/// Packets in transit in one direction.
pub(super) struct Queue {
    pub(super) shape: Shape,
    /// Index into [`Shape::mbits`].
    direction: usize,
    /// Time at which the last packet has been serialised.
    free_at: Duration,
    /// With their times of arrival.
    packets: VecDeque<(Duration, Vec<u8>)>,
    random: Random,
}

impl Queue {
    /// Both directions of an idle cable.
    pub(super) fn pair(shape: Shape) -> [Queue; 2] {
        [0, 1].map(|direction| Queue {
            shape,
            direction,
            free_at: Duration::ZERO,
            packets: VecDeque::new(),
            random: Random::new(direction as u64),
        })
    }

    pub(super) fn push(&mut self, packet: &[u8], now: Duration) {
        if self.free_at > now + QUEUE_MAX || self.random.chance(self.shape.loss) {
            return;
        }
        let seconds = packet.len() as f64 * 8.0 / (self.shape.mbits[self.direction] * 1e6);
        self.free_at = self.free_at.max(now) + Duration::from_secs_f64(seconds);
        let due = self.free_at + self.shape.round_trip / 2;
        self.packets.push_back((due, packet.to_vec()));
    }

    /// Time of the next arrival.
    pub(super) fn due(&self) -> Option<Duration> {
        self.packets.front().map(|(due, _)| *due)
    }

    /// Returns the next packet, if it has arrived.
    pub(super) fn pop(&mut self, now: Duration) -> Option<Vec<u8>> {
        let (_, packet) = self.packets.pop_front_if(|(due, _)| *due <= now)?;
        Some(packet)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn queues(shape: &str) -> [Queue; 2] {
        Queue::pair(shape.parse().expect("a shape"))
    }

    #[test]
    fn packets_wait_for_each_other_and_for_half_a_round_trip() {
        let [mut out, mut back] = queues("20,8,0.8");
        for queue in [&mut out, &mut back] {
            queue.push(&[1; 1000], Duration::ZERO);
            queue.push(&[2; 1000], Duration::ZERO);
        }
        assert_eq!((out.due(), back.due()), (Some(11 * MS), Some(20 * MS)));
        assert_eq!(out.pop(10 * MS), None);
        assert_eq!(out.pop(11 * MS), Some(vec![1; 1000]));
        assert_eq!(out.due(), Some(12 * MS));
    }

    #[test]
    fn a_full_queue_and_a_lossy_cable_drop_packets() {
        let ([mut slow, _], [mut lossy, _]) = (queues("0,8"), queues("0,1e6,1e6,10"));
        for _ in 0..1000 {
            slow.push(&[0; 1000], Duration::ZERO);
            lossy.push(&[0; 1000], Duration::ZERO);
        }
        assert_eq!(slow.packets.len(), 201);
        assert!((870..930).contains(&lossy.packets.len()));
    }

    #[test]
    fn shapes_that_no_cable_has_are_refused() {
        for text in ["", "2", "-1,10", "2,0", "nan,1", "2,1,1,100", "2;1000"] {
            assert!(text.parse::<Shape>().is_err(), "{text}");
        }
    }
}
