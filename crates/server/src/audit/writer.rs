//! The thread that writes the audit log. After a failure, its next line is the gap.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::queue::{Content, Extent, JOINED_BYTES, Loss};
use super::repeats::COUNT_INTERVAL;
use super::{AuditEvent, AuditFile, AuditRecord, AuditState, changes};

/// Lines gather for this time after a small write, so that not each request wakes the thread.
const PAUSE: Duration = Duration::from_millis(50);
/// The time between two syncs, and between two attempts to write a gap.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

struct AuditWriter {
    state: Arc<AuditState>,
    file: AuditFile,
    /// The first lines, until they are written. Only they show what the previous run has lost.
    start: Vec<u8>,
    /// What has neither lines nor a gap in the file.
    unwritten: Extent,
    unsynced: Extent,
    is_failing: bool,
}

/// Runs until the queue is closed. The changes begin after `revision`.
pub(super) async fn run(state: Arc<AuditState>, file: AuditFile, mut revision: i64) {
    let host = state.host;
    let queue = &state.queue;
    let nothing = Extent::default();
    let mut writer = AuditWriter {
        state: Arc::clone(&state),
        file,
        start: Vec::new(),
        unwritten: nothing,
        unsynced: nothing,
        is_failing: false,
    };
    if let Some(last) = writer.file.last_revision().filter(|last| *last < revision) {
        AuditRecord {
            first_revision: last + 1,
            revision,
            result: "not_recorded",
            ..AuditRecord::new(AuditEvent::Gap, &state.now())
        }
        .write(&state.member, &mut writer.start);
    }
    AuditRecord { revision, ..AuditRecord::new(AuditEvent::Start, &state.now()) }
        .write(&state.member, &mut writer.start);
    writer.write(&Content::Lines(Vec::new()), nothing);
    let [mut synced, mut counted] = [host.unix_time(); 2];
    loop {
        let (items, is_closed) = queue.take();
        let is_busy = items.iter().map(|item| item.bytes).sum::<usize>() > 4 * JOINED_BYTES;
        for item in items {
            writer.write(&item.content, item.extent);
            queue.release(item.bytes);
            revision = item.extent.revisions.map_or(revision, |(_, last)| last);
        }
        if is_closed || host.unix_time().abs_diff(counted) >= COUNT_INTERVAL {
            writer.write_counts();
            counted = host.unix_time();
        }
        if is_closed {
            break;
        }
        if host.unix_time().abs_diff(synced) >= SYNC_INTERVAL {
            writer.sync();
            synced = host.unix_time();
        }
        host.sleep(if is_busy { PAUSE / 10 } else { PAUSE }).await;
        host.timeout(SYNC_INTERVAL / 2, queue.filled.notified()).await;
    }
    let mut line = Vec::new();
    AuditRecord { revision, ..AuditRecord::new(AuditEvent::Stop, &state.now()) }
        .write(&state.member, &mut line);
    writer.write(&Content::Lines(line), nothing);
    writer.sync();
    if writer.unwritten != nothing {
        let Extent { revisions, records } = writer.unwritten;
        let (first_revision, revision) = revisions.unzip();
        tracing::warn!(first_revision, revision, records, "cannot write the last gap of the audit log");
    }
    state.ended.notify_one();
}

impl AuditWriter {
    fn write(&mut self, content: &Content, extent: Extent) {
        match self.write_gap().and_then(|()| self.try_write(content, extent)) {
            Ok(()) => {
                self.unsynced.extend(extent);
                if std::mem::take(&mut self.is_failing) {
                    tracing::info!("the audit log is written again");
                }
            }
            Err(error) => {
                self.unwritten.extend(extent);
                self.report(
                    &error,
                    if matches!(content, Content::Gap(_)) { Extent::default() } else { extent },
                );
            }
        }
    }

    fn write_counts(&mut self) {
        let counts = self.state.repeats.lock().take();
        for folded in counts {
            let record = folded.record();
            let mut line = Vec::new();
            record.write(&self.state.member, &mut line);
            self.write(&Content::Lines(line), Extent { revisions: None, records: record.records });
        }
    }

    fn sync(&mut self) {
        // The cause of a failure is in the log already.
        drop(self.write_gap());
        let mut doubtful = std::mem::take(&mut self.unsynced);
        if let Err(error) = self.file.sync() {
            self.report(&error, doubtful);
            doubtful.extend(self.unwritten);
            self.unwritten = doubtful;
        }
    }

    fn report(&mut self, error: &io::Error, lost: Extent) {
        self.state.queue.count(Loss::WriteFailed, lost);
        if !std::mem::replace(&mut self.is_failing, true) {
            tracing::warn!(%error, "cannot write the audit log; lines are lost");
        }
    }

    fn write_gap(&mut self) -> io::Result<()> {
        if !self.start.is_empty() {
            self.try_write(&Content::Lines(self.start.clone()), Extent::default())?;
            self.start.clear();
        }
        if self.unwritten != Extent::default() {
            self.try_write(&Content::Gap(Loss::WriteFailed), self.unwritten)?;
            self.unsynced.extend(std::mem::take(&mut self.unwritten));
        }
        Ok(())
    }

    fn try_write(&mut self, content: &Content, extent: Extent) -> io::Result<()> {
        let state = &*self.state;
        let mut lines = Vec::new();
        let mut write = |lines: &[u8]| self.file.write(lines, state.disk_floor.load(Ordering::Relaxed));
        match content {
            Content::Lines(lines) => return write(lines),
            Content::Gap(loss) => {
                let (first_revision, revision) = extent.revisions.unwrap_or_default();
                let now = state.now();
                let gap = AuditRecord::new(AuditEvent::Gap, &now);
                AuditRecord { first_revision, revision, records: extent.records, result: loss.name(), ..gap }
                    .write(&state.member, &mut lines);
            }
            Content::Deletes(delete, cause) => {
                let now = state.now();
                let mut written = Ok(());
                delete.for_each(|key, _| {
                    if written.is_ok() {
                        AuditRecord { key, ..changes::deleted(cause, delete.revision(), &now) }
                            .write(&state.member, &mut lines);
                    }
                    if lines.len() >= JOINED_BYTES {
                        written = write(&lines);
                        lines.clear();
                    }
                });
                written?;
            }
        }
        write(&lines)
    }
}
