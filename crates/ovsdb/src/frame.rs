//! JSON-RPC framing. OVSDB concatenates JSON objects without a length prefix or delimiter.
//!
//! [`FrameReader`] scans each byte once to find the end of an object. Its size limit bounds the
//! memory that a peer can make the process allocate.

use serde_json::Value;

use super::value::ValueError;

/// Splits a byte stream into JSON objects.
#[derive(Debug)]
pub struct FrameReader {
    buffer: Vec<u8>,
    /// The number of bytes of `buffer` that have been scanned.
    scanned: usize,
    depth: usize,
    in_string: bool,
    escaped: bool,
    max_size: usize,
}

impl FrameReader {
    /// Creates a reader that accepts frames of up to `max_size` bytes.
    pub fn new(max_size: usize) -> Self {
        Self {
            buffer: Vec::new(),
            scanned: 0,
            depth: 0,
            in_string: false,
            escaped: false,
            max_size,
        }
    }

    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next object, or `None` if it is incomplete.
    ///
    /// # Errors
    ///
    /// Fails if the data is not a JSON object or exceeds the size limit. The reader must not be
    /// used afterwards.
    pub fn next_frame(&mut self) -> Result<Option<Vec<u8>>, ValueError> {
        if self.scanned == 0 {
            let whitespace = self
                .buffer
                .iter()
                .take_while(|byte| byte.is_ascii_whitespace())
                .count();
            self.buffer.drain(..whitespace);
            if let Some(found) = self.buffer.first().filter(|byte| **byte != b'{') {
                return Err(ValueError::new(format!(
                    "expected a JSON object, found byte {found:#04x}; the peer does not speak OVSDB"
                )));
            }
        }

        while let Some(&byte) = self.buffer.get(self.scanned) {
            if self.scanned == self.max_size {
                return Err(ValueError::new(format!(
                    "message is longer than {} bytes",
                    self.max_size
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
                        // Keep the new, small buffer to release the memory of a large frame.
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
    /// Parses a frame returned by [`FrameReader::next_frame`].
    pub fn parse(frame: &[u8]) -> Result<Self, ValueError> {
        let mut message: Value = serde_json::from_slice(frame)
            .map_err(|error| ValueError::new(format!("message is not JSON: {error}")))?;

        let id = take_member(&mut message, "id");
        match take_member(&mut message, "method") {
            Value::String(method) => Ok(Self::Request {
                id,
                method,
                params: take_member(&mut message, "params"),
            }),
            Value::Null if !id.is_null() => {
                let error =
                    Some(take_member(&mut message, "error")).filter(|error| !error.is_null());
                Ok(Self::Reply {
                    id,
                    result: take_member(&mut message, "result"),
                    error,
                })
            }
            _ => Err(ValueError::new(
                "message is not a JSON-RPC request, reply or notification",
            )),
        }
    }
}

fn take_member(message: &mut Value, name: &str) -> Value {
    message.get_mut(name).map(Value::take).unwrap_or_default()
}

/// Encodes a JSON-RPC request. `params` must format as JSON.
pub fn request(id: u64, method: &str, params: impl std::fmt::Display) -> String {
    format!(
        r#"{{"id":{id},"method":{},"params":{params}}}"#,
        Value::from(method)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_at_any_chunk_boundary() {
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
    fn rejects_non_rpc_messages() {
        for text in [
            r#"{"id":null,"result":[],"error":null}"#,
            r#"{"id":1,"method":7}"#,
            "{}",
        ] {
            let error = Message::parse(text.as_bytes()).unwrap_err();
            assert_eq!(
                error.to_string(),
                "message is not a JSON-RPC request, reply or notification",
                "{text}"
            );
        }
    }

    #[test]
    fn fuzz_frames() {
        const MAX_SIZE: usize = 1000;
        let seeds = [
            r#"{"id":1,"result":[{"count":2},{"uuid":["uuid","a"]}],"error":null}"#,
            r#"{"id":"echo","method":"echo","params":["}\"{"]} {"id":2,"error":{"error":"e"}}"#,
        ];
        test_support::fuzz::fuzz(&seeds, |stream| {
            let mut reader = FrameReader::new(MAX_SIZE);
            let mut has_message = false;
            for part in stream.chunks(7) {
                reader.push(part);
                while let Some(frame) = reader.next_frame().transpose() {
                    let Ok(frame) = frame else { return false };
                    assert!(frame.len() <= MAX_SIZE);
                    has_message |= Message::parse(&frame).is_ok();
                }
                assert!(reader.buffer.len() <= MAX_SIZE);
            }
            has_message
        });
    }
}
