//! Recognizes the first bytes of other protocols in a size.

use crate::language::{Text, text};

/// Names the other protocol, such as TLS or HTTP, whose first four bytes give `size` when they are read as a Kafka frame
/// size.
pub(crate) fn decode_size(size: u64) -> Option<Text> {
    let bytes = u32::try_from(size).ok()?.to_be_bytes();
    Some(match &bytes {
        // A TLS record starts with its type, major version 3, a minor version, and the high byte of its length.
        [0x16, 0x03, 0..=4, _] => text!("a TLS ClientHello", "TLS ClientHello"),
        [0x15, 0x03, 0..=4, 0] => text!("a TLS alert", "TLS 告警"),
        b"GET " => text!("an HTTP GET", "HTTP GET 请求"),
        b"POST" => text!("an HTTP POST", "HTTP POST 请求"),
        b"HEAD" => text!("an HTTP HEAD", "HTTP HEAD 请求"),
        b"PUT " => text!("an HTTP PUT", "HTTP PUT 请求"),
        b"OPTI" => text!("an HTTP OPTIONS", "HTTP OPTIONS 请求"),
        b"DELE" => text!("an HTTP DELETE", "HTTP DELETE 请求"),
        b"CONN" => text!("an HTTP CONNECT", "HTTP CONNECT 请求"),
        b"PATC" => text!("an HTTP PATCH", "HTTP PATCH 请求"),
        b"PRI " => text!("an HTTP/2 preface", "HTTP/2 连接前言"),
        b"HTTP" => text!("an HTTP response", "HTTP 响应"),
        b"SSH-" => text!("an SSH banner", "SSH 版本标识"),
        _ => return None,
    })
}
