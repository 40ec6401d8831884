//! JSON-RPC framing: OVSDB puts JSON objects one behind the other on the stream, without length or delimiter.
//!
//! [`FrameReader`] finds the end of each object and scans each byte once. Its size limit bounds the memory that a peer
//! can make us use.

use serde_json::Value;

use super::value::ValueError;

/// Cuts a stream of bytes into JSON objects.
#[derive(Debug)]
pub struct FrameReader {
    buffer: Vec<u8>,
    /// Bytes of `buffer` already looked at.
    scanned: usize,
    depth: usize,
    in_string: bool,
    escaped: bool,
    limit: usize,
}

impl FrameReader {
    pub fn new(limit: usize) -> Self {
        Self {
            buffer: Vec::new(),
            scanned: 0,
            depth: 0,
            in_string: false,
            escaped: false,
            limit,
        }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The next complete object, if the bytes so far hold one. After an error the stream cannot be used any more.
    pub fn next_frame(&mut self) -> Result<Option<Vec<u8>>, ValueError> {
        if self.scanned == 0 {
            let blanks = self
                .buffer
                .iter()
                .take_while(|byte| byte.is_ascii_whitespace())
                .count();
            self.buffer.drain(..blanks);
            if let Some(found) = self.buffer.first().filter(|byte| **byte != b'{') {
                let text = "where a JSON object should start: this peer does not speak OVSDB";
                return Err(ValueError::new(format!("byte {found:#04x} {text}")));
            }
        }
        while let Some(&byte) = self.buffer.get(self.scanned) {
            if self.scanned == self.limit {
                return Err(ValueError::new(format!(
                    "a message longer than {} bytes",
                    self.limit
                )));
            }
            self.scanned += 1;
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' if self.in_string => self.escaped = true,
                b'"' => self.in_string = !self.in_string,
                _ if self.in_string => {}
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        let rest = self.buffer.split_off(self.scanned);
                        self.scanned = 0;
                        // A large reply must not leave its memory behind: `rest` is a new, small buffer.
                        return Ok(Some(std::mem::replace(&mut self.buffer, rest)));
                    }
                }
                _ => {}
            }
        }
        Ok(None)
    }
}

/// One JSON-RPC message. A notification is a request without an id.
#[derive(Debug, Clone, PartialEq)]
pub enum Message {
    Request {
        id: Value,
        method: String,
        params: Value,
    },
    Reply {
        id: Value,
        result: Value,
        error: Option<Value>,
    },
}

impl Message {
    pub fn parse(frame: &[u8]) -> Result<Self, ValueError> {
        let mut message: Value = serde_json::from_slice(frame)
            .map_err(|error| ValueError::new(format!("message is not JSON: {error}")))?;
        let mut member = |name| message.get_mut(name).map(Value::take).unwrap_or_default();
        match (member("id"), member("method")) {
            (id, Value::String(method)) => Ok(Self::Request {
                id,
                method,
                params: member("params"),
            }),
            (id, Value::Null) if !id.is_null() => {
                let error = Some(member("error")).filter(|error| !error.is_null());
                Ok(Self::Reply {
                    id,
                    result: member("result"),
                    error,
                })
            }
            _ => Err(ValueError::new(
                "message is no JSON-RPC request, reply or notification",
            )),
        }
    }
}

/// Returns the text of a request. `params` prints as JSON.
pub fn request(id: u64, method: &str, params: impl std::fmt::Display) -> String {
    format!(
        r#"{{"id":{id},"method":{},"params":{params}}}"#,
        Value::from(method)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn objects_are_cut_wherever_the_bytes_break() {
        let stream = br#"{"a":"}{\"\\"} {"b":[{"c":{}}]}
            {"d":1}"#;
        for size in 1..stream.len() {
            let mut reader = FrameReader::new(1000);
            let mut frames = Vec::new();
            for part in stream.chunks(size) {
                reader.push(part);
                frames.extend(std::iter::from_fn(|| reader.next_frame().unwrap()));
            }
            assert_eq!(
                frames,
                [r#"{"a":"}{\"\\"}"#, r#"{"b":[{"c":{}}]}"#, r#"{"d":1}"#].map(str::as_bytes)
            );
        }
    }

    #[test]
    fn what_is_neither_request_nor_reply_is_refused() {
        for text in [
            r#"{"id":null,"result":[],"error":null}"#,
            r#"{"id":1,"method":7}"#,
            "{}",
        ] {
            let error = Message::parse(text.as_bytes()).unwrap_err();
            assert_eq!(
                error.to_string(),
                "message is no JSON-RPC request, reply or notification",
                "{text}"
            );
        }
    }

    proptest! {
        #[test]
        fn any_text_around_braces_is_frames_or_an_error(text in r#"[{}\[\]"\\a: ]{0,200}"#) {
            let mut reader = FrameReader::new(100);
            reader.push(text.as_bytes());
            while let Ok(Some(frame)) = reader.next_frame() {
                prop_assert!(frame.len() <= 100);
                let _ = Message::parse(&frame);
            }
        }
    }
}
