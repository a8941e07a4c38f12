//! `phalanx topic export` and `phalanx topic import`: copy retained messages to and from JSON Lines.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::time::Duration;

use clap::Args;
use phalanx_base::sorted::SortedMap;
use phalanx_commands::staging::lines::Lines;
use phalanx_operator::api::Text;
use phalanx_operator::api::topics::{ExportRetained, RetainedRecord, import_retained};
use phalanx_topics::{Filter, MESSAGE_BYTES_MAX, TopicName};
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};

use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::output::{FormatArguments, json_line, plural, print, print_json_lines_while_read};
use crate::target::Target;

/// The longest line. mosquitto prints a byte of the payload in hexadecimal and again as up to six characters.
const LINE_BYTES_MAX: usize = 9 * MESSAGE_BYTES_MAX;

/// The largest input, which is held in memory. It exceeds the cluster's limit on retained messages.
const INPUT_BYTES_MAX: usize = 1 << 30;

/// The keys of a line. `topic retained -o json` prints the last two, which are ignored.
const KEYS: [&str; 12] = [
    "topic",
    "payload",
    "payload_hex",
    "qos",
    "expires_unix_ms",
    "is_text",
    "content_type",
    "response_topic",
    "correlation_hex",
    "user_properties",
    "retained",
    "missed",
];

const FORMATS: &str = "use the output of `phalanx topic export` or of `mosquitto_sub -F '%x %j'`";

#[derive(Debug, Args)]
#[command(after_help = "\
Example: phalanx topic export > retained.jsonl
Prints one JSON object per message, with its QoS, expiry and MQTT 5 properties. A payload that is not text \
is written in hexadecimal. The filter # does not match topics that start with $.")]
pub(super) struct Export {
    /// Topic filter
    #[arg(value_name = "FILTER", default_value = "#")]
    filter: Filter,
    #[command(flatten)]
    target: Target,
}

impl Export {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (cx, mut after) = (self.target.context().await?, None);
        loop {
            let page = cx.invoke(ExportRetained { filter: Text(self.filter.clone()), after }).await?;
            let Some(last) = page.last() else { return Ok(()) };
            after = Some(last.topic.clone());
            print_json_lines_while_read(page.iter().map(json_line).collect())?;
        }
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
Example: phalanx topic import retained.jsonl
Reads the output of `phalanx topic export` or of `mosquitto_sub -F '%x %j'`, and imports nothing if a line \
is invalid. Each message replaces its topic's retained message, and current subscribers receive it. Expired \
messages, and those that mosquitto did not mark as retained, are skipped.")]
pub(super) struct Import {
    /// File with one message per line, or - for standard input
    file: LocalPath,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Import {
    pub(super) async fn run(self) -> Result<(), Failure> {
        // Connect once before reading, so that a wrong address is reported before a long pipe has ended.
        drop(self.target.connect().await?);
        let invalid = |error: String| Failure::usage(format!("{}: {error}", self.file.display()));
        let input: Box<dyn BufRead + Send> = match self.file.to_str() {
            Some("-") => Box::new(BufReader::new(io::stdin())),
            _ => {
                Box::new(BufReader::new(File::open(&self.file).map_err(|error| invalid(error.to_string()))?))
            }
        };
        let (records, skipped) = read(input).map_err(invalid)?;
        let imported = records.len();
        import_retained(&self.target.context().await?, records.into_values()).await?;
        self.format.print(&json!({ "imported": imported, "skipped": skipped }), |_| {
            let skipped = match skipped {
                0 => String::new(),
                count => format!("; skipped {count} that had expired or were not retained"),
            };
            print(&format!("Imported {}{skipped}\n", plural(imported, "retained message")))
        })
    }
}

/// Returns the last record of each topic, and the number of skipped lines.
fn read(input: Box<dyn BufRead + Send>) -> Result<(SortedMap<TopicName, RetainedRecord>, usize), String> {
    let mut lines = Lines::with_limit(input, LINE_BYTES_MAX).map_err(|error| error.to_string())?;
    let (mut records, mut skipped, mut bytes) = (SortedMap::new(), 0, 0);
    while let Some(line) = lines.read()? {
        if lines.is_blank(&line) {
            continue;
        }
        bytes += line.len();
        if bytes > INPUT_BYTES_MAX {
            return Err("the input exceeds 1 GiB: split it into several files".to_owned());
        }
        match parse(&line).map_err(|error| format!("line {}: {error}", lines.number))? {
            Some(record) if record.expires_in() != Some(Duration::ZERO) => {
                records.insert(record.topic.0.clone(), record);
            }
            _ => skipped += 1,
        }
    }
    Ok((records, skipped))
}

/// Parses and checks one line. Returns `None` for a message that is not retained.
fn parse(line: &[u8]) -> Result<Option<RetainedRecord>, String> {
    let start = line.iter().position(|byte| *byte == b'{').ok_or(format!("not a message: {FORMATS}"))?;
    let (hex, json) = line.split_at(start);
    // In mosquitto's format, only a removal has no payload before the object.
    let is_mosquitto = !hex.trim_ascii().is_empty() || line.starts_with(b" {\"tst\"");
    let record =
        if is_mosquitto { parse_mosquitto(hex.trim_ascii(), json)? } else { Some(parse_record(json)?) };
    record.as_ref().map(RetainedRecord::message).transpose()?;
    Ok(record)
}

fn parse_record(json: &[u8]) -> Result<RetainedRecord, String> {
    let text = str::from_utf8(json).map_err(|_| "not valid UTF-8: save the file as UTF-8")?;
    let object: Map<String, Value> = serde_json::from_str(text).map_err(|error| invalid_json(&error))?;
    if let Some(key) = object.keys().find(|key| !KEYS.contains(&key.as_str())) {
        return Err(format!("unknown key {key:?}: {FORMATS}"));
    }
    phalanx_operator::api::parse(object.into()).map_err(|error| error.message)
}

fn invalid_json(error: &serde_json::Error) -> String {
    // The error's own line number counts from the start of this line.
    let text = error.to_string();
    format!("{}: {FORMATS}", text.split(" at line ").next().unwrap_or_default())
}

/// The output of mosquitto's `%j`. Its payload is cut at the first NUL, so the one from `%x` is used.
#[derive(Deserialize)]
struct Mosquitto {
    topic: String,
    qos: u8,
    retain: u8,
    payloadlen: usize,
    #[serde(default)]
    properties: MosquittoProperties,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct MosquittoProperties {
    payload_format_indicator: Option<u8>,
    message_expiry_interval: Option<u32>,
    content_type: Option<String>,
    response_topic: Option<String>,
    correlation_data: Option<String>,
    user_properties: Pairs,
}

/// User properties, in order and with repeated names: an object, or a list of objects.
#[derive(Default)]
struct Pairs(Vec<(String, String)>);

impl<'de> Deserialize<'de> for Pairs {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self::default())
    }
}

impl<'de> Visitor<'de> for Pairs {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("user properties")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(pair) = map.next_entry()? {
            self.0.push(pair);
        }
        Ok(self)
    }

    fn visit_seq<A: serde::de::SeqAccess<'de>>(mut self, mut list: A) -> Result<Self, A::Error> {
        while let Some(Self(pairs)) = list.next_element()? {
            self.0.extend(pairs);
        }
        Ok(self)
    }
}

fn parse_mosquitto(hex: &[u8], json: &[u8]) -> Result<Option<RetainedRecord>, String> {
    // The copy of a binary payload in the object is not valid UTF-8.
    let Mosquitto { topic, qos, retain, payloadlen, properties } =
        serde_json::from_str(&String::from_utf8_lossy(json)).map_err(|error| invalid_json(&error))?;
    if retain == 0 {
        return Ok(None);
    }
    if Some(hex.len()) != payloadlen.checked_mul(2) {
        return Err(format!(
            "the payload has {} hexadecimal digits for {payloadlen} bytes: {FORMATS}",
            hex.len()
        ));
    }
    let mut record: RetainedRecord = phalanx_operator::api::parse(json!({
        "topic": topic,
        "payload_hex": String::from_utf8_lossy(hex),
        "qos": qos,
        "is_text": properties.payload_format_indicator.map(|indicator| indicator == 1),
        "content_type": properties.content_type,
        "response_topic": properties.response_topic,
        "user_properties": properties.user_properties.0,
    }))
    .map_err(|error| error.message)?;
    if let Some(seconds) = properties.message_expiry_interval {
        record.expire_in(Duration::from_secs(seconds.into()));
    }
    if let Some(data) = properties.correlation_data {
        if data.contains(char::REPLACEMENT_CHARACTER) {
            return Err("mosquitto cannot print binary correlation data: remove it from this line".to_owned());
        }
        record.set_correlation(data.as_bytes());
    }
    Ok(Some(record))
}
