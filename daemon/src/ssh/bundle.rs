//! The programs that a host needs, with the C library that they have here: so they run on any distribution.
//!
//! Each program names its loader by a relative path, and runs in the bundle's directory. Unlike a start through the loader
//! that keeps `/proc/self/exe` and the name of the process.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use object::LittleEndian as Le;
use object::elf::{FileHeader64, PT_INTERP};
use object::read::elf::{FileHeader, ProgramHeader};
use zlib_rs::{DeflateConfig, ReturnCode, compress_bound, compress_slice};

const PROGRAMS: [&str; 2] = ["mosd", "homenode-runtime"];
const LOADER: &str = "ld.so";
/// Bytes of an ELF file that hold its program headers.
const HEAD_BYTES: usize = 4096;
/// It leaves less than half of a program. The higher levels are slower than Wi-Fi, and gain little.
const GZIP_LEVEL: i32 = 2;
/// Asks zlib for gzip's format, whose header and trailer have so many bytes.
const GZIP_WINDOW_BITS: i32 = 16 + 15;
const GZIP_WRAPPER_BYTES: usize = 18;

pub(super) struct Bundle {
    /// Names and contents.
    pub(super) files: Vec<(String, Vec<u8>)>,
    pub(super) digest: String,
}

impl Bundle {
    /// Reads the programs in this directory, and what they load.
    pub(super) fn read(programs: &Path) -> anyhow::Result<Bundle> {
        let read = |path: &Path| segments(path).with_context(|| format!("read {}", path.display()));
        let (mut files, mut libraries) = (Vec::new(), std::collections::BTreeMap::new());
        for name in PROGRAMS {
            let path = programs.join(name);
            let (content, loader) = read(&path)?;
            files.push((name.to_owned(), content));
            if let Some(loader) = loader {
                libraries.extend(loaded(&loader, &path)?);
                libraries.insert(LOADER.to_owned(), loader);
            }
        }
        for (name, path) in libraries {
            files.push((name, read(&path)?.0));
        }
        let mut hasher = blake3::Hasher::new();
        files
            .iter()
            .for_each(|(_, content)| _ = hasher.update(content));
        Ok(Bundle {
            files,
            digest: short(&hasher),
        })
    }
}

/// Returns the `content` of a file as `start.sh` reads it: behind a line with the number of the bytes that follow.
pub(super) fn parcel(content: &[u8], is_packed: bool) -> anyhow::Result<Vec<u8>> {
    let with_length = |bytes: &[u8]| [format!("{}\n", bytes.len()).as_bytes(), bytes].concat();
    if !is_packed {
        return Ok(with_length(content));
    }
    let config = DeflateConfig {
        window_bits: GZIP_WINDOW_BITS,
        ..DeflateConfig::new(GZIP_LEVEL)
    };
    let mut room = vec![0; compress_bound(content.len()) + GZIP_WRAPPER_BYTES];
    let (packed, code) = compress_slice(&mut room, content, config);
    ensure!(code == ReturnCode::Ok, "compress a program: {code:?}");
    Ok(with_length(packed))
}

fn short(hasher: &blake3::Hasher) -> String {
    hasher.finalize().to_hex()[..32].to_owned()
}

/// Checks that the files with these `names` in the working directory have this `digest`.
pub(super) fn check(digest: &str, names: &[&str]) -> anyhow::Result<()> {
    let mut hasher = blake3::Hasher::new();
    for name in names {
        hasher.update_reader(File::open(name)?)?;
    }
    ensure!(short(&hasher) == digest, "the files are damaged");
    Ok(())
}

/// Returns an ELF file up to the end of its segments, so without symbols and with [`LOADER`] as its loader; and the loader that it had.
fn segments(path: &Path) -> anyhow::Result<(Vec<u8>, Option<PathBuf>)> {
    let (file, mut head) = (File::open(path)?, vec![0; HEAD_BYTES]);
    file.read_exact_at(&mut head, 0)?;
    let segments = FileHeader64::<Le>::parse(&*head)?.program_headers(Le, &*head)?;
    let place = |segment: &<FileHeader64<Le> as FileHeader>::ProgramHeader| {
        let (start, bytes) = segment.file_range(Le);
        start as usize..start.saturating_add(bytes) as usize
    };
    let end = segments
        .iter()
        .map(|segment| place(segment).end)
        .max()
        .unwrap_or(0)
        .max(HEAD_BYTES);
    let mut content = Vec::with_capacity(end.min(file.metadata()?.len() as usize));
    file.take(end as u64).read_to_end(&mut content)?;
    let (header, _) = object::from_bytes_mut::<FileHeader64<Le>>(&mut content)
        .ok()
        .context("no ELF file")?;
    (header.e_shoff, header.e_shnum, header.e_shstrndx) = Default::default();
    let Some(named) = segments
        .iter()
        .find(|segment| segment.p_type(Le) == PT_INTERP)
    else {
        return Ok((content, None));
    };
    let (ours, named) = (
        format!("./{LOADER}"),
        content.get_mut(place(named)).unwrap_or_default(),
    );
    ensure!(
        named.len() > ours.len(),
        "the name of its loader is too short"
    );
    let loader = String::from_utf8_lossy(named).trim_end_matches('\0').into();
    named.fill(0);
    named[..ours.len()].copy_from_slice(ours.as_bytes());
    Ok((content, Some(loader)))
}

/// Returns names and paths of the libraries that `loader` gives to `program`: ld.so(8).
fn loaded(loader: &Path, program: &Path) -> anyhow::Result<Vec<(String, PathBuf)>> {
    let listed = Command::new(loader)
        .arg("--list")
        .arg(program)
        .env_remove("LD_PRELOAD")
        .output();
    let listed = listed.with_context(|| format!("ask {} for libraries", loader.display()))?;
    let library = |line: &str| {
        let (name, rest) = line.trim().split_once(" => ")?;
        let is_plain = name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._+-".contains(c));
        is_plain.then_some((name.to_owned(), rest.rsplit_once(" (")?.0.into()))
    };
    Ok(String::from_utf8_lossy(&listed.stdout)
        .lines()
        .filter_map(library)
        .collect())
}
