//! Fuzzes the parser of control protocol lines and frames.

use distdb_protocol::ops::frame;
use distdb_protocol::ops::line::NESTING_MAX;
use distdb_protocol::ops::reply::{Header, Reply, ReplyLine};
use distdb_protocol::ops::request::Call;

use crate::allocation;

/// What the members of a line may take, for each of its bytes, and beside them: a vector of
/// operations is made for a few before it is known how many there are.
const BYTES_PER_BYTE: usize = 128;
const BYTES_BESIDE: usize = 2 * 1024 * 1024;

/// Reads `input` as it is. Random lengths seldom add up, so it also becomes a frame, with a part
/// for each of its lines.
pub fn run(input: &[u8]) {
    let sized =
        |part: &[u8]| [&u32::try_from(part.len()).expect("short").to_be_bytes(), part].concat();
    let parts: Vec<u8> = input.split(|byte| *byte == b'\n').flat_map(sized).collect();
    read(input);
    read(&[vec![0xfb], sized(&parts)].concat());
}

/// Reads a line or a frame, and what was read once more in both forms.
fn read(message: &[u8]) {
    let bytes_max = BYTES_BESIDE + BYTES_PER_BYTE * message.len();
    let Ok(parsed) = allocation::within(bytes_max, || frame::read(message, Call::parse)) else {
        return;
    };
    match parsed {
        Ok(call) => {
            let json = frame::json_of(message);
            assert!(nesting(json) <= NESTING_MAX, "it nests too deep, and was read");
            let framed = frame::of_line(|| call.to_line());
            let body = framed.strip_suffix(b"\n").expect("a frame ends");
            assert_eq!(frame::read(body, Call::parse), Ok(Ok(call.clone())));
            let written = call.to_line();
            let body = written.strip_suffix(b"\n").expect("a line ends");
            assert!(!body.contains(&b'\n'), "a line is one line");
            let again = Call::parse(body).expect("what was written is a line");
            assert_eq!(again, call);
            assert_eq!(again.to_line(), written);
        }
        Err(error) => {
            let header = Header::of("node1".parse().expect("a name"));
            let reply = ReplyLine::<Reply>::new(error.id, header, Err(error.failure));
            let written = serde_json::to_string(&reply).expect("a failure serializes");
            assert!(!written.contains('\n'), "a line is one line");
        }
    }
}

/// How deep the brackets of a line nest that stand in no string.
fn nesting(line: &[u8]) -> usize {
    let mut depth = 0_usize;
    let mut deepest = 0;
    let mut is_text = false;
    let mut is_escaped = false;
    for byte in line {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if is_text => is_escaped = true,
            b'"' => is_text = !is_text,
            b'{' | b'[' if !is_text => depth += 1,
            b'}' | b']' if !is_text => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}
