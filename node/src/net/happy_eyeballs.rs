//! Connects to a machine that has several addresses or URLs, some of which may never respond.
use std::{pin::pin, time::Duration};

use futures::{
    StreamExt,
    future::{Either, select},
    stream::FuturesUnordered,
};

use crate::runtime::host::{BoxFuture, Sleep};

/// The time to wait for an attempt before starting the next attempt in parallel, as RFC 8305 recommends.
const HEAD_START: Duration = Duration::from_millis(250);

/// Runs the attempts, and returns the first successful result. If all fail, returns the first attempt's error. Returns
/// `None` if `attempts` is empty.
///
/// The attempts start in order. If one has not ended after [`HEAD_START`], the next starts in parallel.
pub async fn first_answer<T, E>(
    attempts: Vec<BoxFuture<'_, Result<T, E>>>,
    sleep: impl Fn(Duration) -> Sleep,
) -> Option<Result<T, E>> {
    let mut waiting = attempts.into_iter().enumerate();
    let mut running = FuturesUnordered::new();
    let mut failure = None::<(usize, E)>;
    loop {
        let next = waiting.next().map(|(number, attempt)| async move { (number, attempt.await) });
        let has_begun = next.is_some();
        running.extend(next);
        let ended = match has_begun {
            false => running.next().await,
            true => match select(pin!(running.next()), sleep(HEAD_START)).await {
                Either::Left((ended, _)) => ended,
                Either::Right(..) => continue,
            },
        };
        match ended {
            Some((_, Ok(answer))) => return Some(Ok(answer)),
            Some((number, Err(error))) if failure.as_ref().is_none_or(|(first, _)| number < *first) => {
                failure = Some((number, error));
            }
            Some(_) => {}
            None => return failure.map(|(_, error)| Err(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    /// Runs `first_answer` with a fake connection attempt for each address. The address `silent` never answers,
    /// `refused` fails, and any other succeeds.
    async fn try_all(addresses: &[&'static str]) -> Option<Result<&'static str, String>> {
        let attempts = addresses.iter().enumerate().map(|(number, &address)| match address {
            "silent" => Box::pin(pending()) as BoxFuture<'_, _>,
            "refused" => Box::pin(ready(Err(format!("refused by {number}")))),
            _ => Box::pin(ready(Ok(address))),
        });
        first_answer(attempts.collect(), |_| Box::pin(ready(()))).await
    }

    #[tokio::test]
    async fn the_first_address_that_answers_is_taken() {
        for addresses in [&["a", "b"][..], &["silent", "a"], &["refused", "a", "b"], &["silent", "refused", "a"]] {
            assert_eq!(try_all(addresses).await, Some(Ok("a")), "{addresses:?}");
        }
        assert_eq!(try_all(&["refused", "refused"]).await, Some(Err("refused by 0".to_owned())));
        assert_eq!(try_all(&[]).await, None);
    }
}
