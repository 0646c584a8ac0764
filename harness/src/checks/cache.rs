//! This check verifies that a cache which is fed by watches equals the store once the writes have stopped.
use std::{collections::BTreeMap, fmt::Display, future::pending, time::Duration};

use tokio::time::sleep;

use crate::{
    coverage::{Check, Kind},
    store::Store,
    world::World,
};

/// A cache has this much time to catch up with the last change.
const CATCH_UP_TIME: Duration = Duration::from_secs(10);
/// The check reads the store at this interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The revision of a store before its first write.
const UNWRITTEN: i64 = 1;
/// The failure report lists at most this many differences between the cache and the store.
const SHOWN: usize = 5;

type Content = BTreeMap<Vec<u8>, Vec<u8>>;

impl World {
    /// Waits until a cache has the same keys and values as the store has under this prefix. Fails the run if they still
    /// differ ten seconds after the store's last change.
    ///
    /// The closure `cache` returns the content of the cache, for example a clone of its map. Use the prefix `""` to
    /// compare all keys.
    #[track_caller]
    pub fn equals_store<C, K, V>(
        &self,
        name: impl Display,
        prefix: &str,
        cache: impl Fn() -> C,
    ) -> impl Future<Output = ()>
    where
        C: IntoIterator<Item = (K, V)>,
        K: AsRef<[u8]>,
        V: AsRef<[u8]>,
    {
        let content = move || {
            let pairs = cache().into_iter();
            pairs.map(|(key, value)| (key.as_ref().to_vec(), value.as_ref().to_vec())).collect()
        };
        self.compare(self.check(Kind::EqualsStore, name), prefix, content)
    }

    async fn compare(&self, check: Check, prefix: &str, cache: impl Fn() -> Content) {
        let name = &check.name;
        let store = Store::of(self);
        let first = if prefix.is_empty() { b"\0" } else { prefix.as_bytes() };
        let end = end_of(prefix.as_bytes());
        let mut last = None;
        let mut since = self.now();
        loop {
            let answer = store.range(first, &end).await;
            let revision = answer.header.expect("every answer has a header").revision;
            let stored: Content = answer.kvs.into_iter().map(|kv| (kv.key.to_vec(), kv.value.to_vec())).collect();
            let cached = cache();
            if cached == stored {
                // The check counts as having run only if the store was ever written to. Otherwise even the empty cache
                // of a service that never started would pass.
                if revision > UNWRITTEN {
                    check.mark_run();
                }
                return self.note(name, format_args!("equals the store at revision {revision}"));
            }
            if last.as_ref() != Some(&stored) {
                last = Some(stored);
                since = self.now();
            } else if self.now() - since >= CATCH_UP_TIME {
                let differences = differences(&cached, &stored);
                self.fail(format_args!(
                    "{name} differs from the store, which has not changed for {CATCH_UP_TIME:?}: {differences}"
                ));
                return pending().await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the first key after all keys with this prefix, as `GetPrefixRangeEnd` of etcd's Go client does. `\0` stands
/// for the end of the key space.
fn end_of(prefix: &[u8]) -> Vec<u8> {
    let length = prefix.iter().rposition(|byte| *byte < u8::MAX).map_or(0, |last| last + 1);
    let mut end = prefix[..length].to_vec();
    match end.last_mut() {
        Some(last) => *last += 1,
        None => end.push(0),
    }
    end
}

fn differences(cached: &Content, stored: &Content) -> String {
    let show = |value: Option<&Vec<u8>>| {
        value.map_or("nothing".to_owned(), |value| format!("{:?}", value.escape_ascii().to_string()))
    };
    let keys: std::collections::BTreeSet<_> = cached.keys().chain(stored.keys()).collect();
    let differ: Vec<_> = keys.into_iter().filter(|key| cached.get(*key) != stored.get(*key)).collect();
    let one = |key: &&Vec<u8>| {
        format!("{} is {} and should be {}", key.escape_ascii(), show(cached.get(*key)), show(stored.get(*key)))
    };
    let mut text = differ.iter().take(SHOWN).map(one).collect::<Vec<_>>().join("; ");
    if differ.len() > SHOWN {
        text += &format!("; and {} more", differ.len() - SHOWN);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_range_of_a_prefix_ends_behind_its_last_key() {
        assert_eq!(end_of(b"a/"), b"a0");
        assert_eq!(end_of(b"a\xff"), b"b");
        assert_eq!((end_of(b""), end_of(b"\xff")), (vec![0], vec![0]));
    }
}
