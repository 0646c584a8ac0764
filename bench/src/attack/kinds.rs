//! The names of the attacks, and what each does.

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Attack {
    /// 10,000 watch streams watch one prefix, which is written ten times a second
    WatchOnePrefix,
    /// 10,000 watch streams watch a prefix each, and no client writes there
    WatchManyPrefixes,
    /// 10,000 watches start 1,000 revisions in the past, again and again
    WatchRecentHistory,
    /// 500 watches start at the first revision, again and again
    WatchLongHistory,
    /// 10,000 watches cover all keys with different ranges and filter out puts, while 100 others start at the first
    /// revision
    WatchOverlapping,
    /// 16 watches with different ranges read a history of large values, each with its previous value
    WatchLargeHistory,
    /// 100 watch streams get large values that their clients do not read
    WatchUnread,
    /// One stream with 100,000 watches asks for progress all the time
    WatchProgress,
    /// 16 clients count 128 prefixes in each transaction
    Counts,
    /// 16 clients read all keys
    ReadAll,
    /// One connection asks for all keys 20 times and does not read the answers
    ReadUnread,
    /// 16 clients read pages of 500 keys
    Pages,
    /// 16 clients read the ten keys with the largest values
    Sorted,
    /// 16 clients ask for the hash of all data
    Hashes,
    /// 16 clients save snapshots
    Snapshots,
    /// 16 clients ask for the leader of an election whose prefix covers all keys
    Leaders,
    /// 16 clients pad requests of several methods with a million unknown fields
    Padded,
    /// Like padded, but compressed with gzip, so that each request has only a few kilobytes
    Compressed,
    /// 5,000 connections on which nothing is sent
    IdleConnections,
    /// 200 clients connect, make one call and leave
    Reconnect,
    /// 200 clients begin a TLS handshake, and leave once they have the server's certificate
    TlsHandshakes,
    /// 16 clients write values of 1.4 MB
    LargeValues,
    /// 50 clients write 128 keys in each transaction
    LargeTxns,
    /// 16 clients compare all keys in 128 ways before they write
    WideCompares,
    /// 16 clients write a key and sort all keys four times, in one transaction
    WriteAndReadAll,
    /// 16 clients write 4,096 keys in each transaction, by nesting
    NestedTxns,
    /// 16 clients write 160,000 keys in each transaction, which is as many as fit into a request
    LargestTxns,
    /// 16 clients change the lease of 128,000 keys in each transaction; the first transaction also compares and deletes
    /// 300,000 others
    SlowestTxns,
    /// 16 clients write 64,000 keys in each transaction, and read a range after each
    TxnsWithRanges,
    /// 16 clients compare 128,000 keys in each transaction, one by one, before they write
    ManyCompares,
    /// Like many-compares, but with 88,000 ranges
    ManyRangeCompares,
    /// Like many-compares, but with 56,000 ranges that cover 300,000 keys, and with every field and operator
    ManyMixedCompares,
    /// 16 clients nest 368,000 empty transactions in each request, before they write
    ManyNestedTxns,
    /// 16 clients read 160,000 keys in each transaction, one by one, before they write
    ManyReads,
    /// 16 clients write 128,000 keys in each transaction, and keep their values
    ManyKeptValues,
    /// 16 clients delete 104,000 ranges in each transaction
    ManyDeletions,
    /// 16 clients put 128,000 keys with ignore_value in each transaction, which fails because it has deleted some of
    /// them
    KeptAndDeleted,
    /// 16 clients give each of 104,000 keys a lease of its own in each transaction
    ManyLeases,
    /// 16 clients write 180 MB with one transaction each, using puts that keep the existing value
    KeptValues,
    /// 16 clients sort 128 values of 1.4 MB, which differ in their last byte
    SortedLargeValues,
    /// 16 clients delete 128 keys of 1.4 MB
    DeleteLongKeys,
    /// 16 clients list the 300,000 keys of a lease
    LeaseKeys,
    /// 16 clients revoke a lease with 300,000 keys
    RevokeLarge,
    /// One request compacts a million versions
    Compaction,
    /// 100,000 leases with one key each expire together; the measured time is from then until all keys are gone
    LeaseExpiry,
    /// 16 clients delete all keys
    DeleteAll,
}

impl Attack {
    /// All attacks, in the order in which they run. The order matters: the last attacks delete data that the earlier
    /// attacks read, or leave millions of new versions and keys behind.
    pub const ALL: [Attack; 46] = [
        Attack::WatchOnePrefix,
        Attack::WatchManyPrefixes,
        Attack::WatchRecentHistory,
        Attack::WatchLongHistory,
        Attack::WatchOverlapping,
        Attack::WatchUnread,
        Attack::WatchProgress,
        Attack::Counts,
        Attack::ReadAll,
        Attack::ReadUnread,
        Attack::Pages,
        Attack::Sorted,
        Attack::Hashes,
        Attack::Snapshots,
        Attack::Leaders,
        Attack::Padded,
        Attack::Compressed,
        Attack::IdleConnections,
        Attack::Reconnect,
        Attack::TlsHandshakes,
        Attack::LargeValues,
        Attack::LargeTxns,
        Attack::WideCompares,
        Attack::WriteAndReadAll,
        Attack::NestedTxns,
        Attack::KeptValues,
        Attack::SortedLargeValues,
        Attack::WatchLargeHistory,
        Attack::DeleteLongKeys,
        Attack::LeaseKeys,
        Attack::RevokeLarge,
        Attack::Compaction,
        Attack::LeaseExpiry,
        Attack::DeleteAll,
        Attack::LargestTxns,
        Attack::SlowestTxns,
        Attack::TxnsWithRanges,
        Attack::ManyCompares,
        Attack::ManyRangeCompares,
        Attack::ManyMixedCompares,
        Attack::ManyNestedTxns,
        Attack::ManyReads,
        Attack::ManyKeptValues,
        Attack::KeptAndDeleted,
        Attack::ManyDeletions,
        Attack::ManyLeases,
    ];

    pub fn name(self) -> String {
        let value = clap::ValueEnum::to_possible_value(&self).expect("no attack is hidden");
        value.get_name().to_owned()
    }

    /// Returns whether the attack needs endpoints that expect TLS.
    pub fn needs_tls(self) -> bool {
        self == Attack::TlsHandshakes
    }
}
