//! Reads a log at the start, and repairs it.

use crate::storage::extent::Extent;
use crate::storage::frame::{self, Found, Place};
use crate::storage::header::{self, HEADER_BYTES};
use crate::storage::wal::{Each, KIND, Segment, Torn, Wal, name};
use crate::storage::{Disk, StorageError, Wrong};

/// A log that is being read, segment by segment.
pub(super) struct Recovery {
    wal: Wal,
    /// The last frame, if it is torn: then nothing may follow.
    torn: Option<Torn>,
    /// A segment without a header: it must be the last file.
    unbegun: Option<Unbegun>,
    /// The bytes of the last segment.
    last: Vec<u8>,
    /// The offset of the last frame in it.
    last_frame: usize,
}

struct Unbegun {
    number: u64,
    bytes: u64,
    is_blank: bool,
}

impl Recovery {
    pub(super) fn of(wal: Wal) -> Self {
        Self { wal, torn: None, unbegun: None, last: Vec::new(), last_frame: 0 }
    }

    /// Reads the next segment.
    pub(super) fn segment(
        &mut self,
        number: u64,
        bytes: Vec<u8>,
        each: &mut Each<'_>,
    ) -> Result<(), StorageError> {
        if let Some(unbegun) = &self.unbegun {
            return Err(damaged(unbegun.number, 0, "the header is missing"));
        }
        if self.wal.segments.back().is_some_and(|last| last.number + 1 != number) {
            return Err(damaged(number, 0, "the segment before it is missing"));
        }
        let Some(head) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(damaged(number, 0, "it is too short"));
        };
        let is_blank = frame::is_blank(&bytes);
        // A segment is begun only after everything before it was synced.
        if let Some(Torn { file, offset }) = self.torn.as_ref().filter(|_| !is_blank) {
            let what = "a frame in the middle of the log is incomplete";
            return Err(StorageError::Damaged { file: file.clone(), offset: *offset as u64, what });
        }
        if frame::is_blank(head) {
            let place = Place { owner: self.wal.owner, segment: number };
            if frame::has_frame(&bytes, place, HEADER_BYTES, self.wal.sequence + 1) {
                return Err(damaged(number, 0, "the header is missing"));
            }
            self.unbegun = Some(Unbegun { number, bytes: bytes.len() as u64, is_blank });
            return Ok(());
        }
        self.check_header(number, head)?;
        self.frames(number, &bytes, each)?;
        self.last = bytes;
        Ok(())
    }

    fn check_header(&mut self, number: u64, bytes: &[u8; 64]) -> Result<(), StorageError> {
        let decoded = header::decode(KIND, self.wal.owner, bytes);
        let [found, first] = decoded.map_err(|wrong| wrong.at(&name(number), 0))?;
        if found != number || first == 0 {
            return Err(damaged(number, 0, "it holds the content of another segment"));
        }
        if self.wal.segments.is_empty() {
            self.wal.sequence = first - 1;
        }
        if self.wal.sequence + 1 != first {
            return Err(damaged(number, 0, "frames before it are missing"));
        }
        Ok(())
    }

    fn frames(
        &mut self,
        number: u64,
        bytes: &[u8],
        each: &mut Each<'_>,
    ) -> Result<(), StorageError> {
        let place = Place { owner: self.wal.owner, segment: number };
        let mut segment = Segment { number, bytes: bytes.len() as u64, extent: Extent::default() };
        let mut offset = HEADER_BYTES;
        self.last_frame = offset;
        loop {
            match frame::read(bytes, place, offset, self.wal.sequence + 1) {
                Found::Frame { payload, end } => {
                    let Some(extent) = each(&bytes[payload]) else {
                        return Err(damaged(number, offset, "a record can't be read"));
                    };
                    self.wal.sequence += 1;
                    segment.extent.add(extent);
                    self.last_frame = offset;
                    offset = end;
                }
                Found::End => break,
                Found::Torn => {
                    self.torn = Some(Torn { file: name(number), offset });
                    break;
                }
                Found::Damaged(what) => return Err(damaged(number, offset, what)),
            }
        }
        self.wal.offset = offset as u64;
        self.wal.segments.push_back(segment);
        Ok(())
    }

    /// Repairs the effects of a crash, and makes durable what was read.
    pub(super) fn finish(
        mut self,
        disk: &mut impl Disk,
    ) -> Result<(Wal, Option<Torn>), StorageError> {
        let Some(last) = self.wal.segments.back() else {
            return Err(damaged(1, 0, "the log is missing"));
        };
        let file = name(last.number);
        self.settle(disk, &file).map_err(StorageError::of(&file))?;
        if let Some(Unbegun { number, bytes, is_blank }) = self.unbegun {
            if is_blank && bytes >= self.wal.segment_bytes {
                self.wal.spare_bytes = bytes;
            } else {
                disk.remove(&name(number)).map_err(StorageError::of(&name(number)))?;
            }
            if !is_blank {
                self.torn = Some(Torn { file: name(number), offset: 0 });
            }
        }
        Ok((self.wal, self.torn))
    }

    /// Removes a torn frame, and writes the last complete one again.
    fn settle(&self, disk: &mut impl Disk, file: &str) -> std::io::Result<()> {
        let (frames, rest) = self.last.split_at(usize::try_from(self.wal.offset).expect("read"));
        if self.torn.is_some() {
            let end = rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            disk.write(file, self.wal.offset, &vec![0; end])?;
        }
        disk.write(file, self.last_frame as u64, &frames[self.last_frame..])?;
        disk.sync(file)
    }
}

fn damaged(number: u64, offset: usize, what: &'static str) -> StorageError {
    Wrong::Damaged(what).at(&name(number), offset as u64)
}
