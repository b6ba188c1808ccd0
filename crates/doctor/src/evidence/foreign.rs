//! Names the formats that people bring and the doctor does not read, each with a way forward. Input is untrusted.

use crate::language::{Text, text};

/// The first bytes of compressed files, with the format's name and the command that unpacks it.
const PACKED: [(&[u8], &str, &str); 6] = [
    (b"\xfd7zXZ\0", "xz", "xz -d"),
    (b"\x28\xb5\x2f\xfd", "zstd", "zstd -d"),
    (b"\x04\x22\x4d\x18", "LZ4", "lz4 -d"),
    (b"7z\xbc\xaf\x27\x1c", "7z", "7z x"),
    (b"Rar!\x1a\x07", "RAR", "unrar x"),
    (b"\x1f\x9d", "compress (.Z)", "gzip -d"),
];

/// Says why a file with this beginning is not read, or returns `None` for text. Leading zeros have been skipped.
pub(super) fn refusal(head: &[u8]) -> Option<Text> {
    let packed =
        PACKED.into_iter().find(|(magic, ..)| head.starts_with(magic)).map(|(_, name, tool)| (name, tool));
    let is_bzip2 = head.starts_with(b"BZh") && head.get(4..10) == Some(b"1AY&SY");
    if let Some((name, tool)) = packed.or(is_bzip2.then_some(("bzip2", "bzip2 -d"))) {
        return Some(text!(
            "the {name} format is not supported; unpack the file with {tool}",
            "不支持 {name} 格式；请先用 {tool} 解压"
        ));
    }
    let is = |magic: &[u8]| head.starts_with(magic);
    let (name, instead) = if is(b"\x12portable heap dump") {
        let instead = text!(
            "open it in Eclipse MAT with the DTFJ plug-in, and pass the histogram or the leak suspects",
            "请在装有 DTFJ 插件的 Eclipse MAT 中打开，再提供其直方图或泄漏嫌疑报告"
        );
        (text!("OpenJ9's portable heap dump (PHD)", " OpenJ9 的 PHD 堆转储"), instead)
    } else if is(b"\x7fELF") && head.get(16..18) == Some(&[4, 0]) {
        (
            text!("a core dump", "核心转储"),
            text!("convert it with jhsdb jmap --binaryheap", "请用 jhsdb jmap --binaryheap 转换"),
        )
    } else if is(b"FLR\0") {
        (text!("a JFR recording", " JFR 记录"), text!("pass a heap dump or the log", "请提供堆转储或日志"))
    } else if is(b"%PDF-") {
        (text!("PDF", " PDF"), text!("pass its text", "请提供其中的文字"))
    } else if is(b"\x89PNG") || is(b"\xff\xd8\xff") || is(b"GIF89a") {
        (text!("an image", "图片"), text!("pass its text", "请提供其中的文字"))
    } else {
        // Zeros alone do not make a file binary: a crash or a rotation leaves them in logs.
        let head = head.get(..4096).unwrap_or(head);
        return (head.contains(&0) && head.iter().any(|byte| matches!(byte, 1..=6 | 0x7f))).then(|| {
            text!(
                "unsupported binary format; HPROF heap dumps, text, gzip, tar and zip are supported",
                "不支持的二进制格式；支持 HPROF 堆转储、文本、gzip、tar 和 zip"
            )
        });
    };
    Some(text!("{name} is not supported; {instead}", "不支持{name}；{instead}"; name, instead))
}
