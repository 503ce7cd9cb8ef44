//! The random distributions of scenarios.

use cluster::random::Random;
use rand::RngExt;

pub(crate) trait Distributions: RngExt {
    /// Exponentially distributed with this mean.
    fn exponential(&mut self, mean: f64) -> f64 {
        -mean * (1.0 - self.random::<f64>()).ln()
    }

    /// Between `low` and `high`, falling as a power: P(more than x) ~ x^-`alpha`.
    fn pareto(&mut self, alpha: f64, low: f64, high: f64) -> f64 {
        let cut = (low / high).powf(alpha);
        low * (1.0 - self.random::<f64>() * (1.0 - cut)).powf(-1.0 / alpha)
    }

    /// Log-normally distributed around 1, whose logarithm deviates by `sigma`.
    fn around_one(&mut self, sigma: f64) -> f64 {
        let angle = std::f64::consts::TAU * self.random::<f64>();
        let normal = (-2.0 * (1.0 - self.random::<f64>()).ln()).sqrt() * angle.cos();
        (sigma * normal).exp()
    }
}

impl Distributions for Random {}

#[test]
fn distributions_have_their_means_and_bounds() {
    let mut random = Random::new(1);
    let n = 20_000;
    let mean = (0..n).map(|_| random.exponential(3.0)).sum::<f64>() / f64::from(n);
    assert!((2.9..3.1).contains(&mean), "{mean}");
    for _ in 0..n {
        assert!((2.0..=50.0).contains(&random.pareto(1.0, 2.0, 50.0)));
    }
}
