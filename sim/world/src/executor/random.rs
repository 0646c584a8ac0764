//! The random numbers that decide the order of tasks, and the ones that libraries ask for.
use rand_xoshiro::{
    Xoshiro256PlusPlus,
    rand_core::{RngCore, SeedableRng},
};

pub struct Random(Xoshiro256PlusPlus);

impl Random {
    pub fn new(seed: u64) -> Random {
        Random(Xoshiro256PlusPlus::seed_from_u64(seed))
    }

    pub fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    pub fn fill(&mut self, bytes: &mut [u8]) {
        self.0.fill_bytes(bytes);
    }

    /// A random number from `least` up to, but not including, `bound`. All are equally likely, because values that
    /// would cause a bias are rejected.
    pub fn between(&mut self, least: u64, bound: u64) -> u64 {
        let count = bound - least;
        let last_fair = (count << count.leading_zeros()).wrapping_sub(1);
        loop {
            let product = u128::from(self.next()) * u128::from(count);
            if product as u64 <= last_fair {
                return least + (product >> 64) as u64;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_numbers_of_a_range_are_drawn_equally_often() {
        let mut random = Random::new(1);
        let mut drawn = [0_u32; 7];
        for _ in 0..70_000 {
            drawn[random.between(50, 57) as usize - 50] += 1;
        }
        assert!(drawn.iter().all(|times| (9_700..10_300).contains(times)), "{drawn:?}");
    }
}
