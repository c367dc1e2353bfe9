//! See `accord::fuzzing::token`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| accord::fuzzing::token(bytes));
