//! Writes a form as a batch file. This is the inverse of `keys::read`.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde::Serialize;
use toml::Value;

use super::Delimiter;
use super::keys::{BatchForm, LocalFiles};

/// The lines of one table, or `None` once a value could not be written.
struct Lines(Option<String>);

impl Lines {
    /// Adds a key, unless its value is the default.
    fn add(&mut self, key: &str, value: impl Serialize) {
        let is_default = |value: &Value| match value {
            Value::Boolean(flag) => !flag && key != "cache",
            Value::Array(values) => values.is_empty(),
            Value::Table(table) => table.is_empty(),
            _ => false,
        };

        // Serializing a table omits a value that is `None`.
        let table = toml::Table::try_from(BTreeMap::from([(key, value)]));
        match (&mut self.0, table.as_ref().map(|table| table.get(key))) {
            (Some(text), Ok(Some(value))) if !is_default(value) => {
                // Writing to a `String` cannot fail.
                let _ = writeln!(text, "{key} = {value}");
            }
            (_, Ok(_)) => {}
            (_, Err(_)) => self.0 = None,
        }
    }

    fn add_local_files(&mut self, local: &LocalFiles) {
        let LocalFiles {
            each,
            include,
            exclude,
            follow_links,
            file_columns,
            no_copy,
            lines,
            null,
            csv,
            header,
            no_header,
            delimiter,
            jsonl,
            upload,
            share,
            upload_exclude,
            depends,
            pass_env,
            wheels,
            out,
            in_place,
        } = local;

        // In a step, only the slash distinguishes a directory from the name of a step.
        self.add("each", each.as_ref().map(|path| path.join("")));
        self.add("include", include);
        self.add("exclude", exclude);
        self.add("follow-links", follow_links);
        self.add("no-copy", no_copy);
        self.add("lines", lines);
        self.add("null", null);
        self.add("csv", csv);
        self.add("header", header);
        self.add("no-header", no_header);
        self.add("delimiter", delimiter.map(delimiter_text));
        self.add("jsonl", jsonl);
        self.add("file-columns", file_columns);

        self.add("upload", upload);
        self.add("share", share);
        self.add("upload-exclude", upload_exclude);
        self.add("depends", depends);
        self.add("pass-env", pass_env);
        self.add("wheels", wheels);
        self.add("out", out);
        self.add("in-place", in_place);
    }
}

fn delimiter_text(Delimiter(byte): Delimiter) -> String {
    match byte {
        b'\t' => "tab".to_owned(),
        b' ' => "space".to_owned(),
        _ => char::from(byte).to_string(),
    }
}

/// Formats a size exactly, in the largest unit that divides it.
fn size_text(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let (shift, unit) =
        units.into_iter().find(|(shift, _)| bytes.trailing_zeros() >= *shift).unwrap_or((0, "B"));
    format!("{}{unit}", bytes >> shift)
}

impl BatchForm {
    /// Returns the table of a step, or `None` if the step is unknown or cannot be written.
    pub(crate) fn write_step(&self, name: &str) -> Option<String> {
        Some(format!("\n[steps.{name}]\n{}", self.steps.get(name)?.write()?))
    }

    /// Returns the keys of this form, without its steps. Returns `None` if a path is not UTF-8, or a number is too large.
    pub(crate) fn write(&self) -> Option<String> {
        let mut lines = Lines(Some(String::new()));
        lines.add("edition", self.edition);
        lines.add("name", &self.name);
        lines.add("every", &self.every);
        lines.add("tz", &self.tz);
        lines.add("missed", &self.missed);
        lines.add("overlap", &self.overlap);
        lines.add("keep", self.keep);
        lines.add("params", &self.params);

        lines.add("after", &self.after);
        lines.add("each", &self.each);
        lines.add("each-item", &self.each_item);
        lines.add("each-line", &self.each_line);
        lines.add("join", &self.join);
        lines.add("range", &self.range);
        lines.add("items", &self.items);
        lines.add("columns", &self.columns);
        lines.add("open", self.open);
        lines.add_local_files(&self.local);
        lines.add("out", &self.out);
        lines.add("s3-secret", &self.s3_secret);

        lines.add("command", &self.command);
        lines.add("script", &self.script);
        lines.add("image", &self.image);
        lines.add("requirements", &self.requirements);
        lines.add("pool", self.pool);
        lines.add("env", &self.env);
        lines.add("secrets", &self.secrets);
        lines.add("cwd", &self.dir);
        lines.add("stdout", &self.stdout);
        lines.add("out-name", &self.out_name);
        lines.add("temporary", self.temporary);

        let mut needs = self.needs.clone();
        lines.add("cores", needs.remove("cores"));
        lines.add("memory", needs.remove("memory").map(|bytes| size_text(bytes as u64)));
        lines.add("gpu", needs.remove("gpu"));
        lines.add("needs", needs);
        lines.add("max-memory", self.max_memory.map(size_text));
        lines.add("where", &self.selector);

        lines.add("retries", self.retries);
        lines.add("retry-delay", self.retry_delay);
        lines.add("timeout", self.timeout);
        lines.add("max-running", self.max_running);
        lines.add("max-failures", self.max_failures);
        lines.add("priority", self.priority);
        lines.add("lost-after", self.lost_after);
        lines.add("kill-when-lost", self.kill_when_lost);
        lines.add("notify", self.notify);
        lines.add("retention", self.retention);
        lines.add("data", &self.data_set);
        lines.add("strict", self.strict);
        lines.add("cache", &self.cache);
        lines.add("refresh", self.refresh);
        lines.add("untracked", &self.untracked);
        lines.0
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    use super::super::BatchFile;
    use super::*;

    /// A file with every key. They need not make sense together.
    const FILE: &str = r#"
        edition = 2027
        name = "night"
        every = "30 2 * * *"
        tz = "Europe/Berlin"
        missed = "skip"
        overlap = "wait"
        keep = 5
        params = { rate = 1.10 }
        out = "results"
        in-place = true
        cache = "salt"

        [steps.a]
        range = "1..3"
        items = [["a", "1"], ["b", "2"]]
        columns = ["x", "y"]
        open = true
        each = "in/"
        include = ["*.a"]
        exclude = [".*"]
        follow-links = true
        no-copy = true
        lines = "-"
        null = true
        csv = "t.csv"
        header = true
        no-header = true
        delimiter = "tab"
        jsonl = "t.jsonl"
        file-columns = ["x"]
        upload = ["bin/run"]
        share = ["ref"]
        upload-exclude = ["*.o"]
        depends = ["/etc/hosts"]
        pass-env = ["LANG"]
        wheels = "wheels"
        command = ["run", "{params.rate}", "it's \"so\"\\", "\u001b"]
        script = "echo ''\n\techo \"$item\"\n"
        image = "debian"
        requirements = ["numpy==2"]
        pool = "frames"
        env = { "A B" = "x\ny" }
        secrets = { TOKEN = "file:db/key" }
        cwd = "/srv"
        stdout = "{}.gz"
        out-name = "{x}.bam"
        temporary = true
        cores = 0.5
        memory = "1500MB"
        gpu = 1
        needs = { licence = 2 }
        max-memory = "8GiB"
        where = "zone == a"
        retries = 0
        retry-delay = "90s"
        timeout = "36h"
        max-running = 4
        max-failures = 2
        priority = -1
        lost-after = "1500ms"
        kill-when-lost = true
        notify = true
        retention = "400d"
        data = "set"
        strict = true
        cache = false
        refresh = true
        untracked = ["/opt"]

        [steps.b]
        out = "s3://bucket/results"
        s3-secret = "lab"
        after = ["a"]
        each = "a"
        each-item = "a"
        each-line = "a"
        join = ["a", "c"]
    "#;

    fn parse(text: &str) -> BatchForm {
        BatchFile::parse("file", text.as_bytes(), &[]).unwrap().0
    }

    #[test]
    fn written_file_reads_as_the_same_form() {
        let form = parse(FILE);
        let text = [form.write(), form.write_step("a"), form.write_step("b")].map(Option::unwrap).concat();
        assert_eq!(format!("{:#?}", parse(&text)), format!("{form:#?}"));
    }

    #[test]
    fn path_that_is_not_text_gives_no_file() {
        let mut form = BatchForm::default();
        form.local.upload.push(OsStr::from_bytes(b"\xff").into());
        assert_eq!(form.write(), None);
    }
}
