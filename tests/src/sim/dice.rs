//! A seeded random generator that gives the same numbers on every machine and in every version.

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

/// A seeded random generator, which makes the choices of a simulation.
#[derive(Debug)]
pub struct Dice {
    stream: ChaCha8Rng,
}

impl Dice {
    /// Creates the generator for `seed`.
    pub fn new(seed: u64) -> Self {
        Self { stream: ChaCha8Rng::seed_from_u64(seed) }
    }

    /// Returns a uniformly distributed `u64`.
    pub fn draw(&mut self) -> u64 {
        self.stream.next_u64()
    }

    /// Returns a number in `0..bound`. The multiply-and-shift method (Lemire 2019) has a bias, but
    /// one too small for a test to notice.
    pub fn below(&mut self, bound: usize) -> usize {
        assert!(bound > 0, "there is nothing to choose from");
        let product = u128::from(self.draw()) * bound as u128;
        usize::try_from(product >> 64).expect("below a usize")
    }

    /// Returns `true` with the given `probability`, from 0 to 1.
    pub fn chance(&mut self, probability: f64) -> bool {
        const STEPS: usize = 1 << 32;
        (self.below(STEPS) as f64) < probability * STEPS as f64
    }

    /// Returns a duration in `least..=most`, in steps of a microsecond.
    pub fn between(&mut self, least: Duration, most: Duration) -> Duration {
        let span = most.saturating_sub(least).as_micros();
        let span = usize::try_from(span).expect("simulations last minutes");
        least + Duration::from_micros(self.below(span + 1) as u64)
    }

    /// Returns the delay until the next occurrence of a recurring event: from a tenth of `mean` to
    /// twice `mean`.
    pub fn about(&mut self, mean: Duration) -> Duration {
        self.between(mean / 10, mean * 2)
    }

    /// Returns a random element of a non-empty slice.
    pub fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.below(of.len())]
    }
}
