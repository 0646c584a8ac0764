//! Tests that the reader returns what the writer wrote, detects damage, and terminates on any input.
use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::{collection, prelude::*};

use super::{
    page::{FREELIST, HEADER_BYTES, Header, Meta, PAGE_BYTES},
    *,
};

/// The rows of each bucket.
type Content = BTreeMap<Vec<u8>, Vec<(Vec<u8>, Vec<u8>)>>;

const NAMES: &[&str] = &["alarm", "key", "lease", "meta"];

#[derive(Debug, Clone, Default)]
struct TestSource(BTreeMap<&'static str, BTreeMap<Vec<u8>, Vec<u8>>>);

impl Source for TestSource {
    type Row<'a> = (&'a Vec<u8>, &'a Vec<u8>);

    fn buckets(&self) -> &'static [&'static str] {
        NAMES
    }

    fn rows<'a>(&'a self, bucket: &'static str, after: Option<&[u8]>) -> Rows<'a, Self::Row<'a>> {
        use std::ops::Bound::{Excluded, Unbounded};
        let bounds = (after.map_or(Unbounded, Excluded), Unbounded);
        Box::new(self.0.get(bucket).map(|rows| rows.range::<[u8], _>(bounds)).into_iter().flatten())
    }
}

impl Row for (&Vec<u8>, &Vec<u8>) {
    fn key(&self) -> &[u8] {
        self.0
    }

    fn value_len(&self) -> usize {
        self.1.len()
    }

    fn put_value(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.1);
    }
}

impl TestSource {
    fn put(mut self, bucket: &'static str, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> TestSource {
        self.0.entry(bucket).or_default().insert(key.into(), value.into());
        self
    }

    fn content(&self) -> Content {
        let rows =
            |name: &&'static str| self.rows(name, None).map(|(key, value)| (key.clone(), value.clone())).collect();
        NAMES.iter().map(|name| (name.as_bytes().to_vec(), rows(name))).collect()
    }

    fn file(&self) -> Vec<u8> {
        write(self.clone(), usize::MAX)
    }
}

fn write(source: TestSource, chunk: usize) -> Vec<u8> {
    let mut writer = Writer::new(source);
    let mut file = Vec::new();
    while let Some(bytes) = writer.next_chunk(chunk) {
        file.extend(bytes);
    }
    assert_eq!(file.len() as u64, writer.total_len());
    file
}

/// A source with so few rows in each bucket that all leaves are stored in the directory.
fn small_source() -> TestSource {
    let source = TestSource::default().put("alarm", "full", "").put("key", "a", "first").put("key", "b", "second");
    source.put("meta", "index", vec![7; 8]).put("meta", "term", vec![2; 8])
}

/// A tree with two levels of branches, because its keys are long, and with overflow pages.
fn large_source() -> TestSource {
    let rows = (0..150u32).map(|n| (n.to_be_bytes().repeat(100), vec![n as u8; if n % 40 == 7 { 9_000 } else { 9 }]));
    TestSource(BTreeMap::from([("key", rows.collect())])).put("meta", "index", vec![7; 8])
}

fn read(file: &[u8]) -> Result<(Content, Totals), Damage> {
    let file = Bytes::copy_from_slice(file);
    let mut reader = Reader::new(file.len() as u64);
    let mut content = Content::new();
    // Bound the loop, to check that reading ends. Each iteration reads an element or a page, and each element or page
    // may need one more iteration to finish.
    for _ in 0..file.len() + 1_000 {
        match reader.pull()? {
            Next::Bytes { offset, len } => reader.give(file.slice(offset as usize..offset as usize + len)),
            Next::Bucket(name) => drop(content.insert(name.to_vec(), Vec::new())),
            Next::Row { bucket, key, value, .. } => {
                content.get_mut(bucket).expect("a row follows its bucket").push((key.to_vec(), value.to_vec()));
            }
            Next::End(totals) => return Ok((content, totals)),
        }
    }
    panic!("the reader does not end");
}

#[test]
fn written_rows_are_read_back() {
    for source in [TestSource::default(), small_source(), large_source()] {
        let file = source.file();
        let (content, totals) = read(&file).unwrap();
        assert_eq!(content, source.content());
        let rows = content.values().map(|rows| rows.len() as u64).sum();
        assert_eq!(
            totals,
            Totals { buckets: 4, rows, bytes: file.len() as u64, free_pages: 0, transaction: TRANSACTION }
        );
    }
}

#[test]
fn pages_are_well_filled() {
    // These rows are as large as etcd's for values of 1 KB. If a page held only three of them, a fifth of it would stay
    // empty.
    let rows = (0..1_000u64).map(|n| (n.to_be_bytes().to_vec(), vec![1; 1_070])).collect();
    let file = TestSource(BTreeMap::from([("key", rows)])).file();
    assert!(file.len() < 1_000 * (1_070 + 24) * 108 / 100, "{} bytes", file.len());
}

proptest! {
    #[test]
    fn the_file_does_not_depend_on_the_size_of_chunks(rows in rows(), chunk in 0usize..30_000) {
        let source = TestSource(BTreeMap::from([("key", rows.clone()), ("lease", rows)]));
        let file = source.file();
        prop_assert_eq!(&write(source.clone(), chunk), &file);
        prop_assert_eq!(read(&file).unwrap().0, source.content());
    }
}

fn rows() -> impl Strategy<Value = BTreeMap<Vec<u8>, Vec<u8>>> {
    let length = prop_oneof![8 => 0usize..200, 2 => 0usize..5_000, 1 => 0usize..40_000];
    let key = prop_oneof![20 => collection::vec(any::<u8>(), 1..30), 1 => collection::vec(any::<u8>(), 1..6_000)];
    collection::btree_map(key, length.prop_map(|length| vec![length as u8; length]), 0..60)
}

#[test]
fn every_truncation_is_detected() {
    let file = small_source().file();
    for cut in 0..file.len() {
        assert!(read(&file[..cut]).is_err(), "cut at {cut}");
    }
    let file = large_source().file();
    for cut in (0..file.len()).step_by(61) {
        assert!(read(&file[..cut]).is_err(), "cut at {cut}");
    }
}

/// Pages have no checksum, so a flipped bit may go undetected. It then has one of three effects at most. It changes one
/// name, key or value. Or it changes the length of the last value in a page. Or it replaces a bucket's root by another
/// page of the same tree, so that the rest of the tree becomes free. The third case can be recognised, because our
/// writer leaves no free pages.
#[test]
fn a_flipped_bit_changes_one_row_or_frees_pages() {
    let small_source = small_source().file();
    check_flips(&small_source, (0..small_source.len() * 8).filter(|bit| small_source[bit / 8] != 0 || bit % 8 == 3));
    // Flip only the beginning of each page, which holds its header and the references to other pages.
    let large_source = large_source().file();
    check_flips(&large_source, (0..large_source.len() * 8).filter(|bit| bit / 8 % PAGE_BYTES < HEADER_BYTES + 160));
}

fn check_flips(file: &[u8], bits: impl Iterator<Item = usize>) {
    let (whole, totals) = read(file).unwrap();
    let (mut detected, mut changed) = (0, 0);
    let mut bad = file.to_vec();
    for bit in bits {
        bad[bit / 8] ^= 1 << (bit % 8);
        match read(&bad) {
            Err(_) => detected += 1,
            Ok((_, others)) if others.free_pages > 0 => detected += 1,
            Ok((content, others)) => {
                // Ignore the transaction number. If the reader fell back to the older meta page, the number is lower by
                // one.
                assert_eq!(Totals { transaction: totals.transaction, ..others }, totals, "bit {bit}");
                let differences = differences(&whole, &content);
                assert!(differences <= 1, "bit {bit} changes {differences} rows");
                changed += differences;
            }
        }
        bad[bit / 8] ^= 1 << (bit % 8);
    }
    assert!(detected > 0 && changed > 0, "{detected} detected, {changed} changed");
}

/// Counts the differences between `a` and `b`, which must have the same number of rows. Each differing row counts as
/// one, and so does each empty bucket whose name differs.
fn differences(a: &Content, b: &Content) -> usize {
    let flat = |content: &Content| -> Vec<(Vec<u8>, Vec<u8>)> { content.values().flatten().cloned().collect() };
    let (a_rows, b_rows) = (flat(a), flat(b));
    assert_eq!(a_rows.len(), b_rows.len());
    let rows = a_rows.iter().zip(&b_rows).filter(|(a, b)| a != b).count();
    let names = a.keys().zip(b.keys()).filter(|(a, b)| a != b).count();
    assert!(rows == 0 || names == 0);
    rows + names
}

#[test]
fn the_newer_valid_meta_is_used() {
    let file = small_source().file();
    let content = small_source().content();
    let [mut older, mut newer] = [file.clone(), file.clone()];
    newer[HEADER_BYTES] ^= 1; // Damage the magic number on page 0, which holds the newer transaction.
    older[PAGE_BYTES + HEADER_BYTES] ^= 1;
    assert_eq!(read(&newer).unwrap().0, content);
    assert_eq!(read(&older).unwrap().0, content);
    let both: Vec<u8> = newer[..PAGE_BYTES].iter().chain(&older[PAGE_BYTES..]).copied().collect();
    let error = read(&both).unwrap_err();
    assert!(error.reason.contains("no meta page is valid") && error.reason.contains("magic"), "{error}");
}

/// Makes a file as bbolt writes it when it stores a freelist: the file of `small_source`, then a freelist that lists
/// `free`, then `more_pages` empty pages.
fn with_freelist(free: &[u64], more_pages: u64) -> Vec<u8> {
    let mut file = small_source().file();
    let (list, high_water) = (file.len() as u64 / PAGE_BYTES as u64, file.len() as u64 / PAGE_BYTES as u64 + 1);
    let mut meta = Meta::parse(&file, 0, 0).unwrap();
    (meta.freelist, meta.high_water) = (Some(list), high_water + more_pages);
    let mut metas = Vec::new();
    (0..2).for_each(|id| meta.put(id, &mut metas));
    file[..metas.len()].copy_from_slice(&metas);
    Header { id: list, flags: FREELIST, count: free.len() as u16, overflow: 0 }.put(&mut file);
    free.iter().for_each(|id| file.extend(id.to_le_bytes()));
    file.resize((meta.high_water as usize) * PAGE_BYTES, 0);
    file
}

#[test]
fn every_page_is_either_in_use_or_in_the_freelist() {
    #[track_caller]
    fn check(free: &[u64], more_pages: u64, expected: Result<u64, &str>) {
        match (read(&with_freelist(free, more_pages)), expected) {
            (Ok((content, totals)), Ok(free_pages)) => {
                assert_eq!((content, totals.free_pages), (small_source().content(), free_pages));
            }
            (Err(error), Err(part)) => assert!(error.reason.contains(part), "{error}"),
            (read, _) => panic!("{read:?}"),
        }
    }
    check(&[], 0, Ok(0)); // The pages are two metas, the directory and the freelist.
    check(&[4, 5], 2, Ok(2));
    check(&[5, 4], 2, Ok(2));
    check(&[4], 2, Err("page 5 is neither"));
    check(&[4, 4], 2, Err("the freelist has page 4 twice"));
    check(&[2, 4, 5], 2, Err("page 2 is in use and also"));
    check(&[3, 4, 5], 2, Err("page 3 holds the freelist"));
    check(&[4, 5, 6], 2, Err("the freelist has page 6, but there are 6 pages"));
    check(&[1, 4, 5], 2, Err("the freelist has page 1,"));
}

/// Each invalid number is reported with its offset and the reason.
#[test]
fn invalid_numbers_are_reported_with_their_offset() {
    #[track_caller]
    fn check(damage: impl FnOnce(&mut [u8]), offset: usize, part: &str) {
        let mut file = large_source().file();
        damage(&mut file);
        let error = read(&file).unwrap_err();
        assert_eq!((error.offset, error.reason.contains(part)), (offset as u64, true), "{error}");
    }
    let file = large_source().file();
    let header = |page: usize| Header::parse(&file[page * PAGE_BYTES..]);
    let root = Meta::parse(&file, 0, 0).unwrap().root as usize;
    let pages = file.len() / PAGE_BYTES;
    let branch = (2..pages).find(|page| header(*page).flags == page::BRANCH && header(*page).id == *page as u64);
    let (first, branch) = (2 * PAGE_BYTES, branch.expect("the tree has branches") * PAGE_BYTES);
    check(|file| file[root * PAGE_BYTES] ^= 1, root * PAGE_BYTES, "has page number");
    check(|file| file[first + 8] = 4, first, "flags");
    check(|file| file[first + 10..first + 12].fill(0), first, "empty");
    check(|file| file[root * PAGE_BYTES + 10] = 0, root * PAGE_BYTES, "without elements");
    check(|file| file[first + 11] = 0xff, first, "do not fit");
    check(|file| file[first + 15] = 1, first, "overflow pages, but");
    check(|file| file[first + HEADER_BYTES] = 2, first + HEADER_BYTES, "unknown flags");
    check(|file| file[first + HEADER_BYTES] = 1, first + HEADER_BYTES, "another bucket");
    check(|file| file[first + HEADER_BYTES + 4] ^= 1, first + HEADER_BYTES, "does not continue");
    check(|file| file[first + HEADER_BYTES + 8..first + HEADER_BYTES + 12].fill(0), first + HEADER_BYTES, "empty");
    check(|file| file[first + HEADER_BYTES + 15] = 0x80, first + HEADER_BYTES, "too long");
    let element = branch + HEADER_BYTES;
    check(|file| file[element + 8..element + 16].copy_from_slice(&[0xff; 8]), element, "this points to page");
    let second = element + 16;
    let next = u64::from_le_bytes(file[second + 8..second + 16].try_into().unwrap()) as usize * PAGE_BYTES;
    check(|file| file[first + 12] = 9, next, "reached twice");
    let twice = u64::from_le_bytes(file[element + 8..element + 16].try_into().unwrap()) as usize * PAGE_BYTES;
    check(|file| file.copy_within(element + 8..element + 16, second + 8), twice, "reached twice");
}

/// The test damages the directory of buckets, so that the root of a bucket points back to the directory's own page.
#[test]
fn no_page_is_read_twice() {
    let file = large_source().file();
    let root = Meta::parse(&file, 0, 0).unwrap().root;
    let at = root as usize * PAGE_BYTES;
    let key = (0..4).map(|n| at + HEADER_BYTES + n * 16).find(|element| {
        let pos = u32::from_le_bytes(file[element + 4..element + 8].try_into().unwrap()) as usize;
        file[element + pos..].starts_with(b"key")
    });
    let key = key.expect("the bucket is there");
    let value = key + u32::from_le_bytes(file[key + 4..key + 8].try_into().unwrap()) as usize + 3;
    let mut bad = file.clone();
    bad[value..value + 8].copy_from_slice(&root.to_le_bytes());
    let error = read(&bad).unwrap_err();
    assert!(error.reason.contains("reached twice"), "{error}");
}
