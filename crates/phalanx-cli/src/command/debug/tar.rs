//! Writes text files into a tar archive in the portable ustar format (POSIX.1-1988).

/// The block size of a tar archive, in bytes.
const BLOCK: usize = 512;

/// A tar archive that is built in memory.
pub(super) struct Archive {
    bytes: Vec<u8>,
    /// The modification time of every file, in seconds since the Unix epoch.
    time: u64,
}

impl Archive {
    pub(super) fn new(time: u64) -> Self {
        Self { bytes: Vec::new(), time }
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Appends a file to the archive. `name` must be at most 100 bytes long.
    pub(super) fn add(&mut self, name: &str, text: &str) {
        let mut header = [0; BLOCK];
        let mut put = |at: usize, field: &str| header[at..at + field.len()].copy_from_slice(field.as_bytes());
        put(0, name);
        // Mode, UID and GID, then size and modification time, all in octal.
        put(100, "0000600\0");
        put(108, "0000000\0");
        put(116, "0000000\0");
        put(124, &format!("{:011o}\0", text.len()));
        put(136, &format!("{:011o}\0", self.time));
        // The checksum is computed with spaces in its own field.
        put(148, "        ");
        put(156, "0");
        put(257, "ustar\0");
        put(263, "00");
        let sum: u32 = header.iter().copied().map(u32::from).sum();
        header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
        self.bytes.extend(header);
        self.bytes.extend(text.as_bytes());
        self.bytes.resize(self.bytes.len().next_multiple_of(BLOCK), 0);
    }

    /// Appends the two empty blocks that terminate an archive, and returns its bytes.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.bytes.resize(self.bytes.len() + 2 * BLOCK, 0);
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn system_tar_extracts_the_archive() {
        let mut archive = Archive::new(1_700_000_000);
        archive.add("a.txt", "one");
        archive.add("metrics/b.txt", &"x".repeat(BLOCK));
        let mut tar = Command::new("tar")
            .args(["--extract", "--to-stdout", "--file=-", "a.txt", "metrics/b.txt"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        tar.stdin.take().unwrap().write_all(&archive.finish()).unwrap();
        let output = tar.wait_with_output().unwrap();
        assert!(output.status.success());
        assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("one{}", "x".repeat(BLOCK)));
    }
}
