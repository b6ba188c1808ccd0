//! Runs the fuzz target of the streaming Fetch decoder on its corpus, on every truncation of it, and with each byte changed.

use weir_rpc::fuzz::fuzz_fetch_stream;

#[test]
fn the_streaming_decoder_agrees_with_the_generated_one() {
    for input in weir_testkit::corpus("fetch_stream") {
        fuzz_fetch_stream(&input);
        for position in 0..input.len() {
            fuzz_fetch_stream(&input[..position]);
            for change in [1, 0x80, 0xff] {
                let mut changed = input.clone();
                changed[position] = changed[position].wrapping_add(change);
                fuzz_fetch_stream(&changed);
            }
        }
    }
}

#[test]
fn a_length_that_arrives_byte_by_byte_is_read_as_in_a_whole_frame() {
    use std::io::Write;
    use std::pin::pin;

    use weir_budget::{Budget, ChunkPool};
    use weir_net::{ConnectionState, Frame, Receiver, Transport};
    use weir_protocol::wire::Reader;

    let mut rng = weir_testkit::rng();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        peer.set_nodelay(true).unwrap();
        let (stream, address) = listener.accept().await.unwrap();
        let (state, windows) = (ConnectionState::new(0, address, 0).into(), Budget::root("windows", 0));
        let mut receiver = Receiver::new(Transport::plaintext(stream), state, windows, ChunkPool::new());
        for _ in 0..weir_testkit::rounds(2000) {
            let (flexible, size) = (rng.bool(), rng.usize(..9));
            let bytes: Vec<u8> =
                (0..size).map(|_| [0, 0, 0, 1, 0x10, 0x80, 0x81, 0xff][rng.usize(..8)]).collect();
            let (mut frame, mut unsent) = (Frame::new(&mut receiver, size), bytes.iter());
            let found = {
                let mut length = pin!(frame.bytes_length("length", flexible));
                std::future::poll_fn(|context| {
                    let polled = length.as_mut().poll(context);
                    if polled.is_pending()
                        && let Some(byte) = unsent.next()
                    {
                        peer.write_all(&[*byte]).unwrap();
                    }
                    polled
                })
                .await
            };
            let mut whole = Reader::new(&bytes, 0);
            let expected = whole.array_len(flexible, 1).ok().map(|it| (it, whole.remaining()));
            assert_eq!(found.ok().map(|it| (it, frame.remaining())), expected, "{bytes:?}");
            peer.write_all(unsent.as_slice()).unwrap();
            frame.skip(frame.remaining()).await.unwrap();
        }
    });
}

#[test]
fn strings_are_read_across_the_end_of_the_buffer_up_to_their_limit() {
    use weir_net::FrameError;
    use weir_protocol::wire::put_string;

    for flexible in [false, true] {
        let (text, mut bytes) = ("abcdefg".repeat(74), Vec::new());
        for length in 0..=513 {
            put_string(&mut bytes, flexible, &text[..length]).unwrap();
        }
        assert!(bytes.len() > weir_net::WINDOW_BYTES);
        weir_rpc::fuzz::with_frame(&bytes, async |frame| {
            for length in 0..=512 {
                assert_eq!(frame.string("name", flexible).await.unwrap().as_deref(), Some(&text[..length]));
            }
            let error = frame.string("name", flexible).await.unwrap_err();
            assert!(matches!(error, FrameError::Malformed { value: 513, remaining: 513, .. }), "{error}");
        });
    }
}
