//! Reads and repairs the log at startup.

use std::io::{self, BufRead, BufReader, Read};

use crate::storage::extent::WalIndexCoverage;
use crate::storage::frame::{self, WalFrameReadOutcome, WalFrameReader, WalSegmentIdentity};
use crate::storage::header::{self, HEADER_BYTES};
use crate::storage::wal::{KIND, TornWalFrame, Wal, WalPayloadVisitor, WalSegment, name};
use crate::storage::{Disk, StorageCorruption, StorageError};

/// The size of the buffer for reading a segment.
const READ_BYTES: usize = 256 * 1024;

/// The state of reading a write-ahead log at startup, one segment after another.
pub(super) struct WalRecovery {
    wal: Wal,
    /// The WAL frame that a crash left partly written, if one was found. It must be the end of the
    /// log, so any data after it means corruption.
    torn: Option<TornWalFrame>,
    /// A WAL segment whose header was never written, if one was found. Only the last segment may be
    /// like that; anywhere else it means corruption.
    headerless: Option<HeaderlessSegment>,
    /// The last complete frame of the last segment.
    last_frame: Vec<u8>,
    /// The length of the data after the last complete frame, which the repair overwrites with
    /// zeros.
    torn_bytes: usize,
}

struct HeaderlessSegment {
    number: u64,
    bytes: u64,
    is_blank: bool,
}

impl WalRecovery {
    pub(super) fn of(wal: Wal) -> Self {
        Self { wal, torn: None, headerless: None, last_frame: Vec::new(), torn_bytes: 0 }
    }

    /// Reads and validates the segment `number`, and passes its payloads to `each`.
    pub(super) fn segment(
        &mut self,
        disk: &impl Disk,
        number: u64,
        each: &mut WalPayloadVisitor<'_>,
    ) -> Result<(), StorageError> {
        if let Some(headerless) = &self.headerless {
            return Err(damaged(headerless.number, 0, "the header is missing"));
        }
        if self.wal.segments.back().is_some_and(|last| last.number + 1 != number) {
            return Err(damaged(number, 0, "the segment before it is missing"));
        }
        let failed = |error| StorageError::of(&name(number))(error);
        let input = disk.reader(&name(number)).map_err(failed)?;
        let mut input = BufReader::with_capacity(READ_BYTES, input);
        let mut head = [0; HEADER_BYTES];
        input.read_exact(&mut head).map_err(|error| {
            let is_short = error.kind() == io::ErrorKind::UnexpectedEof;
            if is_short { damaged(number, 0, "it is too short") } else { failed(error) }
        })?;
        let location = WalSegmentIdentity { owner: self.wal.owner, segment: number };
        let mut reader = WalFrameReader::new(input, location, HEADER_BYTES);
        let has_header = !frame::is_blank(&head);
        let is_blank = !has_header && reader.read_rest().map_err(failed)?;
        // A WAL segment is started only after all earlier frames were synced. So if this segment
        // has data, an incomplete frame in an earlier one is corruption, not an interrupted write.
        if let Some(TornWalFrame { file, offset }) = self.torn.as_ref().filter(|_| !is_blank) {
            let what = "a frame in the middle of the log is incomplete";
            return Err(StorageError::Damaged { file: file.clone(), offset: *offset as u64, what });
        }
        if has_header {
            self.check_header(number, &head)?;
            return self.frames(number, reader, each);
        }
        if reader.has_frame(0, self.wal.sequence + 1) {
            return Err(damaged(number, 0, "the header is missing"));
        }
        self.headerless =
            Some(HeaderlessSegment { number, bytes: reader.length() as u64, is_blank });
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
        mut reader: WalFrameReader<impl BufRead>,
        each: &mut WalPayloadVisitor<'_>,
    ) -> Result<(), StorageError> {
        let mut extent = WalIndexCoverage::default();
        loop {
            let offset = reader.offset();
            let found = reader.next(self.wal.sequence + 1);
            match found.map_err(|error| StorageError::of(&name(number))(error))? {
                WalFrameReadOutcome::Frame(payload) => {
                    let Some(frame_extent) = each(payload) else {
                        return Err(damaged(number, offset, "a record can't be read"));
                    };
                    self.wal.sequence += 1;
                    extent.add(frame_extent);
                }
                WalFrameReadOutcome::End => break,
                WalFrameReadOutcome::Torn => {
                    self.torn = Some(TornWalFrame { file: name(number), offset });
                    break;
                }
                WalFrameReadOutcome::Damaged(what) => return Err(damaged(number, offset, what)),
            }
        }
        self.wal.offset = reader.offset() as u64;
        self.wal.segments.push_back(WalSegment { number, bytes: reader.length() as u64, extent });
        (self.last_frame, self.torn_bytes) = reader.into_end();
        Ok(())
    }

    /// Repairs the effects of a crash, syncs the last frame, and returns the opened log.
    pub(super) fn finish(
        mut self,
        disk: &mut impl Disk,
    ) -> Result<(Wal, Option<TornWalFrame>), StorageError> {
        let Some(last) = self.wal.segments.back() else {
            return Err(damaged(1, 0, "the log is missing"));
        };
        let file = name(last.number);
        self.repair_tail(disk, &file).map_err(StorageError::of(&file))?;
        if let Some(HeaderlessSegment { number, bytes, is_blank }) = self.headerless {
            if is_blank && bytes >= self.wal.segment_bytes {
                self.wal.spare_bytes = bytes;
            } else {
                disk.remove(&name(number)).map_err(StorageError::of(&name(number)))?;
            }
            if !is_blank {
                self.torn = Some(TornWalFrame { file: name(number), offset: 0 });
            }
        }
        Ok((self.wal, self.torn))
    }

    /// Overwrites a torn frame with zeros, and rewrites and syncs the last complete frame.
    fn repair_tail(&self, disk: &mut impl Disk, file: &str) -> io::Result<()> {
        if self.torn.is_some() {
            disk.write(file, self.wal.offset, &vec![0; self.torn_bytes])?;
        }
        disk.write(file, self.wal.offset - self.last_frame.len() as u64, &self.last_frame)?;
        disk.sync(file)
    }
}

impl Wal {
    /// Reads the write-ahead log a second time, right after it was opened, and passes each frame's
    /// payload to `each`. Nothing is written.
    pub(crate) fn read_again(
        &self,
        disk: &impl Disk,
        each: &mut WalPayloadVisitor<'_>,
    ) -> Result<(), StorageError> {
        let mut again = WalRecovery::of(Self::empty(self.owner, self.segment_bytes, self.released));
        for segment in &self.segments {
            again.segment(disk, segment.number, each)?;
        }
        if again.wal.sequence != self.sequence {
            let last = self.segments.back().expect("there is a segment");
            return Err(damaged(last.number, 0, "it has changed while it was being read"));
        }
        Ok(())
    }
}

fn damaged(number: u64, offset: usize, what: &'static str) -> StorageError {
    StorageCorruption::Damaged(what).at(&name(number), offset as u64)
}
