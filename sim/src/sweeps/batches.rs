//! Deals the runs of a sweep into batches. The runs of a batch can branch from one simulation.
use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroUsize,
    ops::RangeInclusive,
    path::PathBuf,
};

/// The sizes of each job's first batches of a search. Further batches have the last size.
///
/// The runs of a batch are made in the order of time, but the likeliest faults have the first seeds. So the first
/// batches are small, although each batch repeats the start.
const SIZES: [usize; 3] = [4, 20, 100];

/// Gives each batch as a scenario and its seeds. A scenario without a search has one seed in each.
pub struct Batches<'a, F> {
    scenarios: &'a [PathBuf],
    seeds: RangeInclusive<u64>,
    /// The seed whose turn it is, and the scenarios that have not had that turn.
    turn: Option<(u64, &'a [PathBuf])>,
    /// For each search, the last seed that was dealt and the number of batches.
    searches: BTreeMap<PathBuf, (Option<u64>, usize)>,
    jobs: usize,
    is_wanted: F,
}

impl<'a, F: Fn(&(PathBuf, u64)) -> bool> Batches<'a, F> {
    pub fn new(
        scenarios: &'a [PathBuf],
        seeds: RangeInclusive<u64>,
        searches: BTreeSet<PathBuf>,
        jobs: NonZeroUsize,
        is_wanted: F,
    ) -> Self {
        let searches = searches.into_iter().map(|path| (path, (None, 0))).collect();
        Batches { scenarios, seeds, turn: None, searches, jobs: jobs.get(), is_wanted }
    }

    /// Returns the batch that begins with this run. It is empty if the run is not wanted, or was dealt already.
    fn batch(&mut self, scenario: &PathBuf, seed: u64) -> Vec<u64> {
        let is_wanted = |seed: &u64| (self.is_wanted)(&(scenario.clone(), *seed));
        let Some((last, batches)) = self.searches.get_mut(scenario) else {
            return Vec::from_iter(Some(seed).filter(is_wanted));
        };
        if Some(seed) <= *last || !is_wanted(&seed) {
            return Vec::new();
        }
        let size = SIZES[(*batches / self.jobs).min(SIZES.len() - 1)];
        // The jobs of one round share what is left, so that they end at about the same time.
        let jobs = self.jobs - *batches % self.jobs;
        let later = self.seeds.clone().filter(is_wanted);
        let mut seeds: Vec<_> = [seed].into_iter().chain(later).take(size * jobs).collect();
        seeds.truncate(seeds.len().div_ceil(jobs));
        *last = seeds.last().copied();
        *batches += 1;
        seeds
    }
}

impl<F: Fn(&(PathBuf, u64)) -> bool> Iterator for Batches<'_, F> {
    type Item = (PathBuf, Vec<u64>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let Some((seed, [scenario, rest @ ..])) = self.turn else {
                self.turn = Some((self.seeds.next()?, self.scenarios));
                continue;
            };
            self.turn = Some((seed, rest));
            let seeds = self.batch(scenario, seed);
            if !seeds.is_empty() {
                return Some((scenario.clone(), seeds));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_wanted_run_is_dealt_once_and_only_searches_have_batches() {
        let scenarios = ["search", "other"].map(PathBuf::from);
        let jobs = NonZeroUsize::new(2).unwrap();
        let is_wanted = |(_, seed): &(PathBuf, u64)| *seed != 3;
        let all = Vec::from_iter(Batches::new(&scenarios, 1..=30, [scenarios[0].clone()].into(), jobs, is_wanted));
        let of =
            |number: usize| Vec::from_iter(all.iter().filter(|it| it.0 == scenarios[number]).map(|it| it.1.clone()));
        assert_eq!(Vec::from_iter(of(0).iter().map(Vec::len)), [4, 4, 11, 10]);
        assert_eq!(of(1).len(), 29);
        let wanted = Vec::from_iter((1..=30).filter(|seed| *seed != 3));
        assert_eq!([of(0).concat(), of(1).concat()], [wanted.clone(), wanted]);
    }
}
