//! Stores the files of a program that has exited with 0, and lets the next item start as early as possible.

use phalanx_jobs::items::{
    CHUNK_BYTES, INLINE_BYTES_MAX, ItemFailure, ItemRun, Keeping, Remainder, WarningKind,
};

use super::Batch;
use super::background::{OpenFile, Straggler};
use super::files::Listed;
use super::site::Site;
use super::slot::Slot;
use super::supervision::{Remains, Request};
use crate::items::stage::size;
use crate::items::{Capture, Collected, killed_writer};

/// The limits on the finished attempts for each running program: if they still need their slots, if they only store
/// files, if they wait for a group's sync, and if they wait for a scan of the shared files.
const DEPTH_WITH_SLOT: usize = 1;
const DEPTH_STORING: usize = 4;
const DEPTH_SYNCING: usize = 16;
const DEPTH_SCANNING: usize = 32;

/// The free disk space that the next item needs beside large outputs, as a multiple of their size.
const SPACE_FACTOR: u64 = 32;

pub(super) struct Success<'a> {
    pub(super) batch: &'a Batch,
    pub(super) run: &'a ItemRun,
    pub(super) capture: &'a mut Capture,
    pub(super) remains: Remains,
    /// Whether the attempt goes on to wait for a scan of the shared files.
    pub(super) awaits_scan: bool,
}

impl Success<'_> {
    /// Returns the stored files, unless they may be incomplete.
    pub(super) async fn collect(self, mut slot: Box<Slot>, bytes_max: u64) -> Result<Collected, ItemFailure> {
        if let Some(Straggler { name, open }) = &self.remains.straggler {
            if *open == Some(OpenFile::Output) {
                return Err(killed_writer(&format!("the background process `{name}`")));
            }
            self.capture.warn(WarningKind::KilledProcess, name);
        }

        let files = if std::mem::take(&mut slot.has_files) {
            self.store(slot, bytes_max).await?
        } else {
            let remainder = self.remainder(&slot.site, 0, self.depth_without_slot());
            self.batch.put(slot, self.run);
            self.pass_on(remainder);
            Collected::default()
        };

        if !files.has_data() {
            self.capture.explain_empty_result(&self.batch.template, &files, self.remains.leftover.as_deref());
        }
        Ok(files)
    }

    async fn store(&self, slot: Box<Slot>, bytes_max: u64) -> Result<Collected, ItemFailure> {
        let listed = match Listed::read(&slot.site, self.run, bytes_max).await {
            Ok(listed) => listed,
            Err(failure) => return self.reset(slot).await.and(Err(failure)),
        };

        let syncer = self.run.keeper(Keeping::Synced);
        if listed.is_detached(self.run) {
            let remainder = self.remainder(&slot.site, listed.bytes(), self.depth_without_slot());
            self.reset(slot).await?;
            self.pass_on(remainder);
            return listed.store(&self.batch.template, self.run, syncer.as_ref()).await;
        }

        // The next item would need a further slot, which must cost less than waiting for this one.
        let upload_bytes: u64 = self.batch.template.known_uploads().iter().map(size).sum();
        if upload_bytes <= listed.bytes() && slot.site.share.is_none() && self.run.inputs.is_none() {
            self.pass_on(self.remainder(&slot.site, listed.bytes(), DEPTH_WITH_SLOT));
        }
        let stored = listed.store(&self.batch.template, self.run, syncer.as_ref()).await;
        self.reset(slot).await.and(stored)
    }

    fn depth_without_slot(&self) -> usize {
        if self.run.keeping() == Keeping::Synced { DEPTH_SYNCING } else { DEPTH_STORING }
    }

    /// Empties the slot for the next item. Fails if another program has deleted its directory.
    async fn reset(&self, mut slot: Box<Slot>) -> Result<(), ItemFailure> {
        slot.send(&Request::Reset).await;
        let presence = slot.site.check_present();
        self.batch.put(slot, self.run);
        presence
    }

    /// Returns the attempt's remaining work, if that takes time and the disk has space for the next item too.
    fn remainder(&self, site: &Site, file_bytes: u64, depth_max: usize) -> Option<Remainder> {
        let bytes = file_bytes + self.capture.len();
        if bytes > CHUNK_BYTES as u64 && site.directory.free_bytes().ok()? / SPACE_FACTOR < bytes {
            return None;
        }
        if self.awaits_scan {
            return Some(Remainder { bytes, depth_max: DEPTH_SCANNING });
        }

        let has_transfers = bytes > INLINE_BYTES_MAX as u64 && self.run.keeping() == Keeping::Chunks;
        let has_syncs = bytes > 0 && self.run.keeping() == Keeping::Synced;
        (has_transfers || has_syncs).then_some(Remainder { bytes, depth_max })
    }

    fn pass_on(&self, remainder: Option<Remainder>) {
        if let Some((on_exit, remainder)) = self.run.on_exit.as_ref().zip(remainder) {
            on_exit(remainder);
        }
    }
}
