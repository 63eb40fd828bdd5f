//! Splits large watch responses into fragments.

use std::collections::VecDeque;

use prost::Message;

use crate::pb::WatchResponse;

/// Splits `response` between events, so that each part has at most `most` bytes or a single event. All parts but the
/// last have `fragment` set.
pub(crate) fn split(mut response: WatchResponse, most: usize) -> VecDeque<WatchResponse> {
    let events = std::mem::take(&mut response.events);
    let empty = WatchResponse { fragment: true, ..response };

    let mut parts = VecDeque::with_capacity(1);
    let mut part = empty.clone();
    let mut bytes = empty.encoded_len();
    for event in events {
        let len = event.encoded_len();
        // Beside its content, a field has a byte for its number and up to five for its length.
        let len = len + 1 + prost::length_delimiter_len(len);
        if bytes + len > most && !part.events.is_empty() {
            parts.push_back(std::mem::replace(&mut part, empty.clone()));
            bytes = empty.encoded_len();
        }
        bytes += len;
        part.events.push(event);
    }

    parts.push_back(WatchResponse { fragment: false, ..part });
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::{Event, KeyValue};

    #[test]
    fn parts_are_as_large_as_allowed_and_hold_every_event_once() {
        let event = |len: usize| {
            let kv = KeyValue { key: vec![b'k'; len].into(), ..Default::default() };
            Event { kv: Some(kv), ..Default::default() }
        };
        let lens = [10, 200, 30, 30, 500, 1, 1, 40, 300];
        let whole =
            WatchResponse { watch_id: 7, events: lens.map(event).into(), ..Default::default() };

        for most in [0, 50, 100, 300, 600, 5000] {
            let parts = split(whole.clone(), most);
            let count = parts.len();
            for (number, part) in parts.iter().enumerate() {
                assert_eq!(
                    (part.watch_id, part.fragment),
                    (7, number + 1 < count),
                    "at most {most}"
                );
                assert!(part.encoded_len() <= most || part.events.len() == 1, "at most {most}");
                if let Some(next) = parts.get(number + 1) {
                    let more = WatchResponse {
                        events: [&part.events[..], &next.events[..1]].concat(),
                        ..part.clone()
                    };
                    assert!(more.encoded_len() > most, "{most} bytes had room for one more");
                }
            }

            let events: Vec<Event> = parts.into_iter().flat_map(|part| part.events).collect();
            assert_eq!(events, whole.events, "at most {most}");
        }
    }
}
