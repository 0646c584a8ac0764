//! The result of a check.

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// One example of each kind of anomaly that breaks the promises. The one that is easiest to follow comes first.
    pub anomalies: Vec<Anomaly>,
    /// If there is no anomaly, but a broken store would have passed too, this says why and what to do.
    pub undecided: Option<&'static str>,
    /// The number of acknowledged writes of which the history does not show whether the store has kept them.
    pub unverified: usize,
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Anomaly {
    /// The name in the literature, such as `G2-item`.
    pub name: String,
    /// What the name means, as a clause without a full stop.
    pub meaning: &'static str,
    /// The calls that contradict each other. The list is never empty.
    pub witnesses: Vec<Witness>,
    /// Whole sentences that explain the contradiction. They refer to transactions by their labels.
    pub sentences: Vec<String>,
    /// If the anomaly is a cycle, this has the reason why each witness comes before the next, and the last one before
    /// the first. Otherwise it is empty.
    pub cycle: Vec<Dependency>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Witness {
    /// The index of the call in the history.
    pub call: usize,
    /// A short name, such as `T1` or `read`.
    pub label: String,
    /// The request and its answer.
    pub text: String,
}

/// The reason why one transaction must come before another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dependency {
    /// The second has appended to a list after the first.
    WriteWrite,
    /// The second has read an append of the first.
    WriteRead,
    /// The first has read a list without an append of the second. This is Adya's anti-dependency.
    ReadWrite,
    /// One client has finished the first before it began the second.
    Session,
    /// The first was acknowledged before the second began.
    RealTime,
}

/// A history that cannot be checked, because two calls write the same value to the same key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepeatedValue {
    /// The index of the later call in the history.
    pub call: usize,
    /// What the history should have had instead.
    pub expected: String,
}

/// Adds an anomaly, unless the list has one of that name. The closure runs only if its result is needed.
pub fn add_once(anomalies: &mut Vec<Anomaly>, name: &str, anomaly: impl FnOnce() -> Anomaly) {
    if anomalies.iter().all(|known| known.name != name) {
        anomalies.push(anomaly());
    }
}
