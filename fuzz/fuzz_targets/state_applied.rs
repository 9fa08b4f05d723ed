#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| state::fuzzing::applied(bytes));
