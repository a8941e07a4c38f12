//! Prints topic messages as text or JSON.

use phalanx_operator::ToldMessage;
use phalanx_operator::forms::message as form;

use crate::exit::Failure;
use crate::output::{Format, RawArguments, print_json_while_read, print_line_while_read};

/// Prints a message on its own line, preceded by a warning if earlier messages were dropped.
pub(super) fn print_message(message: &ToldMessage, format: Format, raw: RawArguments) -> Result<(), Failure> {
    if message.missed > 0 {
        errln!(
            "phalanx: dropped {} because this subscriber read too slowly",
            crate::output::plural(message.missed, "message")
        );
    }
    match format {
        Format::Json => print_json_while_read(&form(message)),
        Format::Table => print_line_while_read(&line(message), raw),
    }
}

fn line(message: &ToldMessage) -> Vec<u8> {
    [message.topic.as_str().as_bytes(), b" ", &message.payload].concat()
}

#[cfg(test)]
mod tests {
    use phalanx_topics::TopicName;

    use super::*;

    #[test]
    fn messages_are_shown() {
        let topic = TopicName::new("plant/7/heat").unwrap();
        let mut retained = ToldMessage::new(topic.clone(), "21.5");
        (retained.is_retained, retained.missed) = (true, 3);
        let messages = [retained, ToldMessage::new(topic, &b"\xff\x1b[2J\n"[..])];
        let shown =
            messages.iter().map(|message| format!("{}\n{}\n", line(message).escape_ascii(), form(message)));
        insta::assert_snapshot!(shown.collect::<String>());
    }
}
