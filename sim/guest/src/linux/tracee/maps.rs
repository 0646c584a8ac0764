//! Reads the memory mappings of a real process. See `proc_pid_maps(5)`.
use std::{fmt, ops::Range};

use super::Tracee;

pub struct Mapping {
    pub range: Range<u64>,
    permissions: String,
    pub offset: u64,
    /// The host's inode number of the mapped file. It differs from run to run, so it may only be compared.
    pub inode: u64,
    pub name: String,
}

impl Tracee {
    /// Returns the mappings, without the pages that the host's kernel has added for its own clock.
    ///
    /// Neighbors that are alike count as one, because the host joins them in a process but not always in its copy.
    pub fn mappings(&self) -> Vec<Mapping> {
        let text = self.proc_file("maps");
        let text = String::from_utf8_lossy(&text);
        let all = text.lines().filter_map(Mapping::parse).filter(|mapping| !mapping.name.starts_with("[v"));
        let mut mappings = Vec::from_iter(all);
        mappings.dedup_by(|next, last| {
            let is_alike = (last.inode, next.inode) == (0, 0)
                && (&last.permissions, &last.name) == (&next.permissions, &next.name);
            let joins = is_alike && last.range.end == next.range.start;
            if joins {
                last.range.end = next.range.end;
            }
            joins
        });
        mappings
    }
}

impl Mapping {
    pub(super) fn parse(line: &str) -> Option<Mapping> {
        let hex = |text| u64::from_str_radix(text, 16).ok();
        let mut fields = line.splitn(6, ' ');
        let (start, end) = fields.next()?.split_once('-')?;
        let permissions = fields.next()?.to_owned();
        let offset = hex(fields.next()?)?;
        let inode = fields.nth(1)?.parse().ok()?;
        let name = fields.next().unwrap_or_default().trim_start();
        // The memory file behind a guest's file is named after the path that the guest sees.
        let name = name.strip_prefix("/memfd:").map_or(name, |name| name.trim_end_matches(" (deleted)")).to_owned();
        Some(Mapping { range: hex(start)?..hex(end)?, permissions, offset, inode, name })
    }

    pub fn is_readable(&self) -> bool {
        self.permissions.contains('r')
    }

    pub fn is_executable(&self) -> bool {
        self.permissions.contains('x')
    }

    pub fn is_writable(&self) -> bool {
        self.permissions.contains('w')
    }

    pub fn is_shared(&self) -> bool {
        self.permissions.ends_with('s')
    }
}

impl fmt::Display for Mapping {
    /// Writes the line that a guest sees, which has nothing that differs from run to run.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Mapping { range, permissions, offset, inode, name } = self;
        let file = if *inode == 0 { "00:00 0" } else { "08:01 1" };
        writeln!(f, "{:08x}-{:08x} {permissions} {offset:08x} {file} {name}", range.start, range.end)
    }
}
