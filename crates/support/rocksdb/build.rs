//! Compiles RocksDB, sixteen files at a time. Most of what the compiler reads are headers that all files
//! share, so this takes a quarter of the time that the build script of `librocksdb-sys` needs.
//!
//! `librocksdb-sys` compiles nothing if `ROCKSDB_LIB_DIR` is set, as `.cargo/config.toml` does. In a workspace that
//! does not set it, this compiles only the replacements. Both builds link them instead of RocksDB's own files:
//!
//! - The checksum function. RocksDB chooses its instructions at compile time, and by default slow ones, which take ten
//!   times as long. Ours chooses them at run time.
//! - The files of [`PATCHES`].
//! - On macOS, the file operations. There `fsync` leaves the data in the cache of the disk, and `librocksdb-sys` does not
//!   tell RocksDB to use `F_FULLFSYNC`.
//!
//! With `DOCS_RS`, this compiles nothing, because rustdoc links nothing. `librocksdb-sys` ignores that variable, so each
//! crate that depends on RocksDB sets `ROCKSDB_LIB_DIR` in its `[package.metadata.docs.rs]`.

use std::path::{Path, PathBuf};
use std::slice::Chunks;
use std::{env, fs, io};

/// More files at a time save little, and need more memory.
const AT_A_TIME: usize = 16;

/// With little optimisation, the headers take most of the time and the memory.
const AT_A_TIME_AT_LEVEL_1: usize = 48;

/// Path prefixes of the features that etcd-rs does not use. At `opt-level = 1`, they are not optimised.
const UNUSED: &[&str] = &[
    "db/blob/",
    "db/db_impl/compacted_db_impl",
    "db/db_impl/db_impl_follower",
    "db/db_impl/db_impl_secondary",
    "db/compaction/compaction_picker_fifo",
    "db/compaction/compaction_picker_universal",
    "db/compaction/compaction_service_job",
    "db/experimental",
    "db/forward_iterator",
    "db/repair",
    "env/env_encryption",
    "env/file_system_tracer",
    "env/mock_env",
    "memtable/hash_",
    "table/cuckoo/",
    "table/plain/",
    "test_util/",
    "tools/",
    "trace_replay/",
    "utilities/",
];

/// RocksDB's sources of the checksum function.
const CHECKSUM: [&str; 2] = ["rocksdb/util/crc32c.cc", "rocksdb/util/crc32c_arm64.cc"];

/// RocksDB's source of all calls that sync a file or a directory.
const SYNCS: &str = "rocksdb/env/io_posix.cc";

/// RocksDB's source of the cache of open files. It is patched, but still counts for the size of its group.
const TABLE_CACHE: &str = "rocksdb/db/table_cache.cc";

/// The changes to RocksDB's sources: a file, its text, and the replacement. They affect only performance.
const PATCHES: [(&str, &str, &str); 3] = [
    // With a limit of open files, RocksDB counts the tombstones of only 20 files after each compaction and at the start, and
    // never the tombstones of the other files. The backend needs these counts: without them, each compaction of the
    // history rewrites most of a store of over 2.5 GB. So the limit applies only to the last level, which has most
    // files and no tombstones.
    (
        "rocksdb/db/version_set.cc",
        "++init_count >= kMaxInitCount",
        "level + 1 == storage_info_.num_levels_ && ++init_count >= kMaxInitCount",
    ),
    // `bytes_per_sync` skips the last MiB of a file, so a sync of the log waits behind that burst. Only whole pages are
    // paced, so no later append changes one that is being written.
    (
        "rocksdb/file/writable_file_writer.cc",
        "kBytesNotSyncRange =\n        1024 * 1024;",
        "kBytesNotSyncRange = 0;",
    ),
    // A read with a timeout opens no file. Our file system cannot ensure that, because the read would first wait for the
    // lock of another thread that opens the file.
    (
        TABLE_CACHE,
        "if (no_io) {\n      s = Status::Incomplete(",
        "if (no_io || ro.io_timeout.count() > 0) {\n      s = Status::Incomplete(",
    ),
];

/// Our own subclass of RocksDB's file system.
const RETRYING_ENV: &str = "src/retrying_env.cc";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=checksum");
    println!("cargo::rerun-if-changed={RETRYING_ENV}");
    println!("cargo::rerun-if-changed=src/page_cache_file.h");
    println!("cargo::rustc-check-cfg=cfg(has_sources)");
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=ROCKSDB_COMPILE");
    println!("cargo::rerun-if-env-changed=DOCS_RS");
    if env::var_os("DOCS_RS").is_some() {
        return Ok(());
    }
    let sources = PathBuf::from(variable("DEP_ROCKSDB_CARGO_MANIFEST_DIR"));
    let is_upstream_forced = matches!(&*variable("ROCKSDB_COMPILE").to_lowercase(), "1" | "true");
    let library_dir = env::var_os("ROCKSDB_LIB_DIR").filter(|_| !is_upstream_forced);
    if library_dir.as_ref().is_some_and(|dir| has_library(Path::new(dir))) {
        return Ok(());
    }
    println!("cargo::rustc-cfg=has_sources");
    compiler(&sources).file(RETRYING_ENV).compile("etcd_rs_retrying_env");
    compile_replacements(&sources)?;
    if library_dir.is_some() { compile(&sources) } else { Ok(()) }
}

/// Only the checksum uses instructions that some processors lack, and only after it has asked the processor.
fn compile_replacements(sources: &Path) -> io::Result<()> {
    let mut library = compiler(sources);
    library.opt_level(3);
    match &*variable("CARGO_CFG_TARGET_ARCH") {
        "x86_64" => {
            let mut fast = compiler(sources);
            fast.opt_level(3)
                .flag("-msse4.2")
                .flag("-mpclmul")
                .flag("-fno-tree-vectorize")
                .file("checksum/fast.cc");
            library.file("checksum/choice.cc").objects(fast.compile_intermediates())
        }
        // Here RocksDB itself asks the processor.
        "aarch64" => library.flag("-march=armv8-a+crc+crypto").files(CHECKSUM.map(|file| sources.join(file))),
        _ => library.files(CHECKSUM.map(|file| sources.join(file))),
    };
    library.files(is_macos().then(|| sources.join(SYNCS)));
    // The linker takes these functions before it searches the library of `librocksdb-sys` for them.
    library.link_lib_modifier("+whole-archive").compile("etcd_rs_crc32c");

    enter_output_directory()?;
    let mut patched = compiler(sources);
    // Of several copies of an inline function the linker takes the first, so unoptimised ones would slow all of RocksDB.
    if variable("OPT_LEVEL") == "0" {
        patched.opt_level(1);
    }
    for (file, from, to) in PATCHES {
        let text = fs::read_to_string(sources.join(file))?;
        if text.matches(from).count() != 1 {
            return Err(io::Error::other(format!(
                "the patch of {file} does not fit this version of RocksDB"
            )));
        }
        let name = file.replace('/', "-");
        fs::write(&name, text.replace(from, to))?;
        patched.file(name);
    }
    patched.link_lib_modifier("+whole-archive").compile("etcd_rs_patched");
    Ok(())
}

/// No path that the compiler sees from here on depends on the checkout, so that ccache finds its results.
fn enter_output_directory() -> io::Result<()> {
    env::set_current_dir(variable("OUT_DIR"))?;
    fs::create_dir_all("lz4")?;
    for header in fs::read_dir(variable("DEP_LZ4_INCLUDE"))? {
        let header = header?;
        fs::copy(header.path(), Path::new("lz4").join(header.file_name()))?;
    }
    Ok(())
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_default()
}

fn is_macos() -> bool {
    variable("CARGO_CFG_TARGET_OS") == "macos"
}

fn has_library(dir: &Path) -> bool {
    ["librocksdb.so", "librocksdb.a", "librocksdb.dylib"].iter().any(|name| dir.join(name).exists())
}

/// Compiles the rest of the library to where the linker finds it.
fn compile(sources: &Path) -> io::Result<()> {
    let list = fs::read_to_string(sources.join("rocksdb_lib_sources.txt"))?;
    // `librocksdb-sys` has its own file for the version.
    let files = list.lines().map(str::trim).filter(|file| !matches!(*file, "" | "util/build_version.cc"));
    let files = files.map(|file| format!("rocksdb/{file}")).filter(|file| !CHECKSUM.contains(&file.as_str()));
    let files = files.filter(|file| !(is_macos() && file == SYNCS));
    let files =
        files.filter(|file| file == TABLE_CACHE || PATCHES.iter().all(|(patched, ..)| file != patched));
    let is_level_1 = variable("OPT_LEVEL") == "1";
    let at_a_time = if is_level_1 { AT_A_TIME_AT_LEVEL_1 } else { AT_A_TIME };
    let is_unused =
        |file: &String| UNUSED.iter().any(|start| file.trim_start_matches("rocksdb/").starts_with(start));
    let (cold, hot): (Vec<_>, Vec<_>) =
        files.chain(["build_version.cc".to_owned()]).partition(|file| is_level_1 && is_unused(file));
    let mut library = compiler(sources);
    library.files(join(sources, "", hot.chunks(at_a_time))?);
    if !cold.is_empty() {
        // Of several copies of an inline function the linker takes the first, so the optimised objects come first.
        let optimised = library.compile_intermediates();
        let groups = join(sources, "cold-", cold.chunks(at_a_time))?;
        let unoptimised = compiler(sources).opt_level(0).files(groups).compile_intermediates();
        library = compiler(sources);
        library.objects(optimised).objects(unoptimised);
    }
    library.cargo_metadata(false).compile("rocksdb");
    println!("cargo::rustc-link-search=native={}", variable("OUT_DIR"));
    Ok(())
}

/// Writes one source file for each group of files, and returns their names.
fn join(sources: &Path, prefix: &str, groups: Chunks<'_, String>) -> io::Result<Vec<String>> {
    let write = |(number, group): (usize, &[String])| {
        let files = group.iter().filter(|file| *file != TABLE_CACHE);
        let includes: String =
            files.map(|file| format!("#include \"{}\"\n", sources.join(file).display())).collect();
        let together = format!("{prefix}{number}.cc");
        fs::write(&together, includes).map(|()| together)
    };
    groups.enumerate().map(write).collect()
}

/// The compiler with the settings that the build script of `librocksdb-sys` has, and with durable syncs on macOS.
fn compiler(sources: &Path) -> cc::Build {
    let mut compiler = cc::Build::new();
    compiler.cpp(true).std("c++20").warnings(false).flag("-include").flag("cstdint");
    compiler
        .include(sources.join("rocksdb/include"))
        .include(sources.join("rocksdb"))
        .include(sources)
        .include("lz4");
    let platform: &[&str] = if is_macos() {
        &["HAVE_FULLFSYNC", "OS_MACOSX", "ROCKSDB_LIB_IO_POSIX", "ROCKSDB_PLATFORM_POSIX"]
    } else {
        &[
            "OS_LINUX",
            "ROCKSDB_AUXV_GETAUXVAL_PRESENT",
            "ROCKSDB_FALLOCATE_PRESENT",
            "ROCKSDB_LIB_IO_POSIX",
            "ROCKSDB_PLATFORM_POSIX",
            "ROCKSDB_RANGESYNC_PRESENT",
            "ROCKSDB_SCHED_GETCPU_PRESENT",
        ]
    };
    for name in ["HAVE_ALIGNED_NEW", "HAVE_UINT128_EXTENSION", "LZ4", "NDEBUG"].iter().chain(platform) {
        compiler.define(name, None);
    }
    compiler
}
