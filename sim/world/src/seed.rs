//! Independent random streams, each derived by name from one seed. Drawing an extra number from one stream does not
//! affect any other stream.
//!
//! Code that needs random numbers gets a [`Seed`] of its own, named after what it decides. It never shares a generator.
//! So when the shrinker removes one fault from a run, the other random choices stay the same.
pub use rand_chacha::ChaCha8Rng;
pub use rand_chacha::rand_core::{Rng, SeedableRng, TryRng};

const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seed(pub u64);

impl Seed {
    /// Derives a seed that depends on nothing but the parent, the name and the number. The hash is FNV-1a, which is the
    /// same in all builds.
    pub fn child(self, name: &str, number: u64) -> Seed {
        let bytes = name.bytes().chain(number.to_le_bytes()).chain(self.0.to_le_bytes());
        Seed(bytes.fold(FNV_OFFSET, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME)))
    }

    /// A new random number generator for this seed.
    pub fn rng(self) -> ChaCha8Rng {
        ChaCha8Rng::seed_from_u64(self.0)
    }
}

/// A source of random numbers and random choices.
pub struct Draw(ChaCha8Rng);

impl Seed {
    pub fn draws(self) -> Draw {
        Draw(self.rng())
    }
}

impl Draw {
    /// A random number less than `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.next_u64() % bound
    }

    /// A random number from `least` to `most`, inclusive.
    pub fn between(&mut self, least: u64, most: u64) -> u64 {
        least + self.below(most - least + 1)
    }

    pub fn one_of<T: Clone>(&mut self, things: &[T]) -> T {
        things[self.below(things.len() as u64) as usize].clone()
    }

    pub fn chance(&mut self, percent: u64) -> bool {
        self.between(1, 100) <= percent
    }

    /// A random number from 0 to 1.
    pub fn unit(&mut self) -> f64 {
        (self.0.next_u64() >> 11) as f64 / (1u64 << 53) as f64
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn children_depend_on_parent_name_and_number() {
        let parents = [Seed(0), Seed(1), Seed(1 << 63)];
        let names = ["disk", "net", "client", ""];
        let mut seen = BTreeSet::new();
        for parent in parents {
            for name in names {
                for number in [0, 1, 256, u64::MAX] {
                    assert!(seen.insert(parent.child(name, number)), "{parent:?} {name} {number}");
                }
            }
        }
        assert_eq!(seen.len(), parents.len() * names.len() * 4);
    }

    /// Saved runs are replayed by later builds, so these values must never change.
    #[test]
    fn streams_are_stable_across_builds() {
        let child = Seed(7).child("client", 3);
        assert_eq!(child, Seed(1_207_139_495_799_145_658));
        let mut rng = child.rng();
        assert_eq!([rng.next_u64(), rng.next_u64()], [7_880_789_144_736_104_232, 9_465_327_832_216_143_627]);
        assert_eq!(child.rng().next_u64(), Seed(7).child("client", 3).rng().next_u64());
    }
}
