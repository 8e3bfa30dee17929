//! A Zipf distribution, used to choose users in the Retwis workload.

use dayfly_engine::Rng;

/// Draws integers below a bound, choosing `k` with weight `1 / (k + 1)^s` for an exponent `s`.
#[derive(Clone, Debug)]
pub struct Zipf {
    sums: Vec<f64>,
}

impl Zipf {
    /// Creates a distribution over `0..count`. `count` must not be 0. An exponent of 0 makes the
    /// distribution uniform.
    pub fn new(count: u32, exponent: f64) -> Self {
        let mut sum = 0.0;
        let weights = (1..=count).map(|rank| {
            sum += f64::from(rank).powf(-exponent);
            sum
        });
        Self { sums: weights.collect() }
    }

    pub fn draw(&self, rng: &mut Rng) -> u32 {
        let whole = self.sums.last().copied().expect("there is at least one");
        let at = rng.next_f64() * whole;
        self.sums.partition_point(|sum| *sum <= at).min(self.sums.len() - 1) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequencies_match_weights() {
        let zipf = Zipf::new(4, 1.0);
        let mut rng = Rng::new(3);
        let mut counts = [0u32; 4];
        (0..25_000).for_each(|_| counts[zipf.draw(&mut rng) as usize] += 1);
        // The weights 1, 1/2, 1/3 and 1/4 correspond to probabilities of 12, 6, 4 and 3 in 25.
        for (count, expected) in counts.into_iter().zip([12_000.0, 6_000.0, 4_000.0, 3_000.0]) {
            assert!((f64::from(count) / expected - 1.0).abs() < 0.06, "{counts:?}");
        }
    }
}
