//! Fuzz targets. Any input must yield a value or an error, and a decoded value must round-trip.
//!
//! To fuzz one library for ten minutes, set `BOLERO_RANDOM_TEST_TIME_MS=600000` and run, for example,
//! `cargo test -p capstan-node-lua --lib tests::fuzz::cjson`.

use super::libraries::text_of;

/// Replaces most bytes with tokens from `words`, so that random input gets past the parser's first token.
fn spelled(bytes: &[u8], words: &[&[u8]]) -> Vec<u8> {
    let word = |byte| if byte < 248 { words[usize::from(byte) % words.len()].to_vec() } else { vec![byte] };
    bytes.iter().copied().flat_map(word).collect()
}

#[test]
fn cjson_takes_any_text() {
    const WORDS: &str =
        r#"[ [ ] ] { } {"k": , , : " "s" \ \u d83d \ude00 00 1 -2.5 e 9 0x . p true null nan inf + {} [1]"#;
    const SOURCE: &str = "
        cjson.encode_invalid_numbers(true)
        assert(cjson.decode(cjson.encode(ARGV[1])) == ARGV[1])
        for _, text in ipairs(ARGV) do
          for length = 1, math.min(#text, 24) do
            local ok, value = pcall(cjson.decode, length < 24 and text:sub(1, length) or text)
            if ok then assert(type(cjson.decode(cjson.encode(value))) == type(value)) end
          end
        end
        return 'done'";
    let words: Vec<&[u8]> = WORDS.split(' ').map(str::as_bytes).collect();
    bolero::check!().for_each(|bytes: &[u8]| {
        assert_eq!(text_of(SOURCE, &[bytes, &spelled(bytes, &words)]), b"done");
    });
}

#[test]
fn cmsgpack_takes_any_bytes() {
    const SOURCE: &str = "
        pcall(function() cmsgpack.unpack(ARGV[1]) end)
        for offset = 0, math.min(#ARGV[1] - 1, 32) do
          local ok, next, value = pcall(cmsgpack.unpack_one, ARGV[1], offset)
          if ok then
            assert(next == -1 or next > offset)
            local packed = cmsgpack.pack(value)
            local again = cmsgpack.unpack(packed)
            assert(again == value or value ~= value or #cmsgpack.pack(again) == #packed)
          end
        end
        return 'done'";
    bolero::check!().for_each(|bytes: &[u8]| assert_eq!(text_of(SOURCE, &[bytes]), b"done"));
}

#[test]
fn struct_takes_any_format_and_data() {
    const WORDS: &str = "b B h H l L T i I i3 I7 i0 f d x c c0 s < > ! !2 !4 0 1 32 2147483647";
    const SOURCE: &str = "
        local format, data = ARGV[1], ARGV[2]
        pcall(function() struct.unpack(data, data) end)
        pcall(struct.unpack, format, data, (data:byte() or 0) - 8)
        pcall(struct.pack, format, -2 ^ 70, 0 / 0, 2 ^ 64, data, 1, 2, 3)
        local has_size, size = pcall(struct.size, format)
        local values = {pcall(struct.unpack, format, data)}
        if has_size and values[1] then
          assert(table.remove(values) == size + 1)
          assert(#struct.pack(format, unpack(values, 2)) == size)
        end
        return 'done'";
    let words: Vec<&[u8]> = WORDS.split(' ').map(str::as_bytes).collect();
    bolero::check!().for_each(|bytes: &[u8]| {
        let (format, data) = bytes.split_at(bytes.len().min(1 + bytes.len() % 8));
        assert_eq!(text_of(SOURCE, &[&spelled(format, &words), data]), b"done");
    });
}
