//! Formats topic messages as text.

use phalanx_topics::TopicName;

/// Returns the text line of a message, without its newline.
pub(super) fn line(topic: &TopicName, payload: &[u8]) -> Vec<u8> {
    [topic.as_str().as_bytes(), b" ", payload].concat()
}

#[cfg(test)]
mod tests {
    use phalanx_operator::ToldMessage;
    use phalanx_operator::api::topics::MessageView;
    use serde_json::json;

    use super::*;
    use crate::output::samples::received;

    #[test]
    fn messages_are_shown() {
        let topic = TopicName::new("plant/7/heat").unwrap();
        let mut retained = ToldMessage::new(topic.clone(), "21.5");
        (retained.is_retained, retained.missed) = (true, 3);
        let messages = [retained, ToldMessage::new(topic, &b"\xff\x1b[2J\n"[..])];
        let shown = messages.iter().map(|message| {
            let view = received(&MessageView::from(message));
            format!("{}\n{}\n", line(&view.topic, &view.payload_bytes()).escape_ascii(), json!(view))
        });
        insta::assert_snapshot!(shown.collect::<String>());
    }
}
