//! The W3C Trace Context `traceparent`, which locates a piece of work in a trace.

use std::fmt;
use std::str::FromStr;

/// A trace ID and the ID of the parent span: the `traceparent` of [W3C Trace
/// Context](https://www.w3.org/TR/trace-context/). HTTP headers and the `TRACEPARENT` environment variable
/// hold its text form.
///
/// ```
/// use phalanx_base::TraceParent;
///
/// let trace: TraceParent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".parse()?;
/// assert!(trace.is_sampled());
/// assert_eq!(trace.to_string(), "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01");
/// # Ok::<(), phalanx_base::TraceParentError>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TraceParent {
    trace_id: [u8; 16],
    span_id: [u8; 8],
    flags: u8,
}

/// An error from parsing or constructing a [`TraceParent`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TraceParentError {
    /// The text is not in the `traceparent` format.
    #[error(
        "a traceparent has the form 00-TRACE-SPAN-FLAGS: 32, 16 and 2 digits of 0-9 and a-f, such as 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
    )]
    Form,
    /// The version is `ff`, which the standard forbids.
    #[error("traceparent version ff is invalid: use 00")]
    Version,
    /// The trace ID or span ID is zero, which the standard forbids.
    #[error("the trace and span ids of a traceparent must not be zero: use random ones")]
    Zero,
}

/// The flag that marks a trace as sampled (recorded).
const SAMPLED: u8 = 1;

/// The defined flags: sampled, and random trace ID. Unknown flags are cleared instead of propagated.
const KNOWN_FLAGS: u8 = 0b11;

/// The length of the text form in bytes: the version, two IDs and flags, separated by dashes.
const TEXT_BYTES: usize = 55;

impl TraceParent {
    /// The length of the binary encoding in bytes.
    pub const BYTES: usize = 25;

    /// The environment variable that passes the trace context to programs.
    pub const VARIABLE: &str = "TRACEPARENT";

    /// Creates a trace parent from a trace ID and a span ID.
    ///
    /// # Errors
    /// Returns [`TraceParentError::Zero`] if either ID is zero.
    pub fn new(trace_id: [u8; 16], span_id: [u8; 8], is_sampled: bool) -> Result<Self, TraceParentError> {
        Self::with_flags(trace_id, span_id, u8::from(is_sampled))
    }

    fn with_flags(trace_id: [u8; 16], span_id: [u8; 8], flags: u8) -> Result<Self, TraceParentError> {
        if trace_id == [0; 16] || span_id == [0; 8] {
            return Err(TraceParentError::Zero);
        }
        Ok(Self { trace_id, span_id, flags: flags & KNOWN_FLAGS })
    }

    /// Returns the trace ID, which all spans of the trace share.
    #[must_use]
    pub fn trace_id(&self) -> [u8; 16] {
        self.trace_id
    }

    /// Returns the ID of the parent span.
    #[must_use]
    pub fn span_id(&self) -> [u8; 8] {
        self.span_id
    }

    /// Returns whether the trace is sampled. Every participant in a sampled trace reports its spans.
    #[must_use]
    pub fn is_sampled(&self) -> bool {
        self.flags & SAMPLED != 0
    }

    /// Returns the binary encoding: the trace ID, the span ID and the flags.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; Self::BYTES] {
        let mut bytes = [self.flags; Self::BYTES];
        bytes[..16].copy_from_slice(&self.trace_id);
        bytes[16..24].copy_from_slice(&self.span_id);
        bytes
    }

    /// Decodes the binary encoding that [`to_bytes`](Self::to_bytes) produces.
    ///
    /// # Errors
    /// Returns [`TraceParentError::Zero`] if either ID is zero.
    pub fn from_bytes(bytes: &[u8; Self::BYTES]) -> Result<Self, TraceParentError> {
        let (mut trace_id, mut span_id) = ([0; 16], [0; 8]);
        trace_id.copy_from_slice(&bytes[..16]);
        span_id.copy_from_slice(&bytes[16..24]);
        Self::with_flags(trace_id, span_id, bytes[24])
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (trace, span) = (u128::from_be_bytes(self.trace_id), u64::from_be_bytes(self.span_id));
        write!(f, "00-{trace:032x}-{span:016x}-{:02x}", self.flags)
    }
}

impl FromStr for TraceParent {
    type Err = TraceParentError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (known, more) = text.as_bytes().split_at_checked(TEXT_BYTES).ok_or(TraceParentError::Form)?;
        let [version] = decode_hex(&known[..2])?;
        if version == 0xff {
            return Err(TraceParentError::Version);
        }
        // A later version may append fields after another dash.
        let is_terminated = more.is_empty() || (version > 0 && more[0] == b'-');
        if !is_terminated || [2, 35, 52].iter().any(|at| known[*at] != b'-') {
            return Err(TraceParentError::Form);
        }
        let [flags] = decode_hex(&known[53..])?;
        Self::with_flags(decode_hex(&known[3..35])?, decode_hex(&known[36..52])?, flags)
    }
}

/// Decodes lower-case hexadecimal digits into bytes. Upper-case digits are rejected.
fn decode_hex<const N: usize>(digits: &[u8]) -> Result<[u8; N], TraceParentError> {
    let value = |digit: u8| match digit {
        b'0'..=b'9' => Ok(digit - b'0'),
        b'a'..=b'f' => Ok(digit - b'a' + 10),
        _ => Err(TraceParentError::Form),
    };
    let mut bytes = [0; N];
    for (byte, pair) in bytes.iter_mut().zip(digits.as_chunks::<2>().0) {
        *byte = value(pair[0])? << 4 | value(pair[1])?;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn malformed_traceparent_is_rejected() {
        let zero_trace = "00-00000000000000000000000000000000-b7ad6b7169203331-01";
        let zero_span = "00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01";
        let with = |at: usize, replacement: &str| {
            format!("{}{replacement}{}", &TEXT[..at], &TEXT[at + replacement.len()..])
        };
        for (text, error) in [
            (String::new(), TraceParentError::Form),
            (TEXT[..54].to_owned(), TraceParentError::Form),
            (format!("{TEXT}-"), TraceParentError::Form),
            (format!("{TEXT}0"), TraceParentError::Form),
            (format!(" {TEXT}"), TraceParentError::Form),
            (TEXT.to_uppercase(), TraceParentError::Form),
            (with(2, "_"), TraceParentError::Form),
            (with(10, "g"), TraceParentError::Form),
            (with(10, "ä"), TraceParentError::Form),
            (with(52, "0"), TraceParentError::Form),
            (with(0, "ff"), TraceParentError::Version),
            (zero_trace.to_owned(), TraceParentError::Zero),
            (zero_span.to_owned(), TraceParentError::Zero),
        ] {
            assert_eq!(text.parse::<TraceParent>(), Err(error), "{text:?}");
        }
    }

    #[test]
    fn later_version_may_have_extra_fields() {
        let known: TraceParent = TEXT.parse().unwrap();
        for later in [format!("01{}", &TEXT[2..]), format!("cc{}-more", &TEXT[2..])] {
            assert_eq!(later.parse(), Ok(known), "{later}");
        }
        assert_eq!(format!("01{}more", &TEXT[2..]).parse::<TraceParent>(), Err(TraceParentError::Form));
    }

    #[test]
    fn unknown_flags_are_cleared() {
        let all: TraceParent = TEXT.replace("-01", "-ff").parse().unwrap();
        assert!(all.is_sampled() && all.to_string().ends_with("-03"), "{all}");
        let none: TraceParent = TEXT.replace("-01", "-fc").parse().unwrap();
        assert!(!none.is_sampled() && none.to_string().ends_with("-00"), "{none}");
    }

    fn trace() -> impl Strategy<Value = TraceParent> {
        (any::<[u8; 16]>(), any::<[u8; 8]>(), any::<bool>())
            .prop_filter_map("ids must not be zero", |(trace, span, sampled)| {
                TraceParent::new(trace, span, sampled).ok()
            })
    }

    proptest! {
        #[test]
        fn round_trips_through_text_and_bytes(trace in trace()) {
            prop_assert_eq!(trace.to_string().parse(), Ok(trace));
            prop_assert_eq!(TraceParent::from_bytes(&trace.to_bytes()), Ok(trace));
        }

        /// Parsing never panics, and accepted input keeps its IDs.
        #[test]
        fn accepted_text_prints_the_same_ids(
            text in "[0-9a-f]{2}-([0-9a-f]{32}|0{32})-([0-9a-f]{16}|0{16})-[0-9a-fA-F]{2}(-?[a-z]{0,3})|\\PC{0,60}"
        ) {
            if let Ok(trace) = text.parse::<TraceParent>() {
                prop_assert_eq!(&trace.to_string()[2..53], &text[2..53]);
            }
        }
    }
}
