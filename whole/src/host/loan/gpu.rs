//! The files of a host's GPUs: by its specifications for the Container Device Interface (CDI), or else by the names
//! that the drivers of NVIDIA and AMD use.
//!
//! The hooks and mount points of CDI would change home's files. So libraries and programs get directories of their
//! own, which come first in the job's search paths.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use object::elf::{DT_SONAME, FileHeader64};
use object::read::elf::{Dyn, FileHeader};
use object::{LittleEndian as Little, ReadCache};
use serde::Deserialize;

use super::Bind;

/// Of two specifications of one kind the later one counts.
const SPECIFICATIONS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];
/// The directories within `/dev`, and the variables that search them.
const LIBRARIES: (&str, &str) = (".gpu/lib", "LD_LIBRARY_PATH");
const PROGRAMS: (&str, &str) = (".gpu/bin", "PATH");
/// What a queue sets on the host to give a job some of the GPUs.
const SELECTORS: [&str; 4] = [
    "CUDA_VISIBLE_DEVICES",
    "ROCR_VISIBLE_DEVICES",
    "HIP_VISIBLE_DEVICES",
    "GPU_DEVICE_ORDINAL",
];
/// Beginnings of the libraries that have to match NVIDIA's kernel module. AMD has no such libraries.
const OF_NVIDIA: [&str; 7] = [
    "libcuda.",
    "libcudadebugger.",
    "libnvidia-",
    "libnvcuvid.",
    "libnvoptix.",
    "libEGL_nvidia.",
    "libGLX_nvidia.",
];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Specification {
    kind: String,
    devices: Vec<Device>,
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    container_edits: Edits,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Edits {
    env: Vec<String>,
    device_nodes: Vec<Mapping>,
    mounts: Vec<Mapping>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mapping {
    #[serde(alias = "containerPath")]
    path: PathBuf,
    host_path: Option<PathBuf>,
}

impl Mapping {
    fn same(path: PathBuf) -> Mapping {
        Mapping {
            path,
            host_path: None,
        }
    }

    fn source(&self) -> &Path {
        self.host_path.as_ref().unwrap_or(&self.path)
    }
}

#[derive(Default)]
pub(super) struct Files {
    pub(super) binds: Vec<Bind>,
    variables: Vec<(OsString, OsString)>,
}

/// Returns those of all GPUs of this machine.
pub(super) fn find() -> anyhow::Result<Files> {
    if Path::new("/dev/nvidiactl").exists() && !Path::new("/dev/nvidia-uvm").exists() {
        // CUDA would run this setuid program, which has no such rights in a container. CUDA reports a failure.
        let _ = Command::new("nvidia-modprobe")
            .args(["-u", "-c0"])
            .stdin(Stdio::null())
            .output();
    }
    let mut edits = specified()?;
    if edits.is_empty() {
        edits.push(of_drivers());
    }
    let mut files = Files::of(&edits);
    ensure!(
        files
            .binds
            .iter()
            .any(|bind| !bind.inner.starts_with(".gpu")),
        "it has no GPU, by /etc/cdi, /var/run/cdi, /dev/nvidiactl and /dev/kfd: leave --gpu out, or use another host"
    );
    let selected = SELECTORS
        .iter()
        .filter_map(|name| Some((name.into(), std::env::var_os(name)?)));
    files.variables.extend(selected);
    Ok(files)
}

fn entries(directory: &str) -> Vec<PathBuf> {
    let mut paths = Vec::from_iter(
        fs::read_dir(directory)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path()),
    );
    paths.sort();
    paths
}

fn specified() -> anyhow::Result<Vec<Edits>> {
    let mut kinds = BTreeMap::new();
    for path in SPECIFICATIONS.into_iter().flat_map(entries) {
        // One that only root may read is not for this user.
        if path
            .extension()
            .is_some_and(|kind| kind == "json" || kind == "yaml")
            && let Ok(text) = fs::read(&path)
        {
            let read: Specification = serde_norway::from_slice(&text).with_context(|| {
                format!(
                    "read {}, which its administrator has to mend",
                    path.display()
                )
            })?;
            kinds.insert(read.kind.clone(), read);
        }
    }
    let of_gpus = kinds
        .into_values()
        .filter(|read| read.kind.ends_with("/gpu"));
    let all = |read: Specification| {
        let of_devices = read
            .devices
            .into_iter()
            .map(|device| device.container_edits);
        of_devices.chain([read.container_edits])
    };
    Ok(of_gpus.flat_map(all).collect())
}

fn of_drivers() -> Edits {
    let mut edits = Edits::default();
    if Path::new("/dev/kfd").exists() {
        edits
            .device_nodes
            .extend(["/dev/kfd".into(), "/dev/dri".into()].map(Mapping::same));
    }
    if Path::new("/dev/nvidiactl").exists() {
        let devices = entries("/dev")
            .into_iter()
            .filter(|path| name(path).starts_with(b"nvidia"));
        edits.device_nodes.extend(devices.map(Mapping::same));
        let cache = Command::new("/sbin/ldconfig")
            .arg("-p")
            .output()
            .map(|ended| ended.stdout);
        let files = of_nvidia(&String::from_utf8_lossy(&cache.unwrap_or_default()));
        edits.mounts.extend(
            files
                .into_iter()
                .chain(sys::exec::find("nvidia-smi".as_ref()))
                .map(Mapping::same),
        );
    }
    edits
}

fn name(path: &Path) -> &[u8] {
    path.file_name().unwrap_or_default().as_bytes()
}

/// Returns the driver's libraries in what `ldconfig -p` prints.
fn of_nvidia(cache: &str) -> Vec<PathBuf> {
    let is_wanted = |key: &str| {
        key.contains("x86-64") && OF_NVIDIA.iter().any(|start| key.trim().starts_with(start))
    };
    let lines = cache.lines().filter_map(|line| line.split_once(" => "));
    lines
        .filter(|(key, _)| is_wanted(key))
        .map(|(_, path)| path.into())
        .collect()
}

/// Returns the name by which programs ask for a library of 64 bits.
fn soname(library: &Path) -> Option<OsString> {
    let data = &ReadCache::new(File::open(library).ok()?);
    let sections = FileHeader64::<Little>::parse(data)
        .ok()?
        .sections(Little, data)
        .ok()?;
    let (entries, strings) = sections.dynamic(Little, data).ok()??;
    let entry = entries
        .iter()
        .find(|entry| entry.tag32(Little) == Some(DT_SONAME));
    let strings = sections.strings(Little, data, strings).ok()?;
    let found = entry.and_then(|entry| strings.get(entry.val32(Little)?).ok());
    Some(OsStr::from_bytes(found.unwrap_or(name(library))).into())
}

/// Returns the places within `/dev` of a file that CDI would mount.
fn places(mount: &Mapping) -> Vec<PathBuf> {
    let own = mount.path.file_name().unwrap_or_default();
    let text = own.to_string_lossy();
    match (text.split_once(".so"), soname(mount.source())) {
        // Triton links with libcuda.so.
        (Some((stem, _)), Some(soname)) => [own, &soname, format!("{stem}.so").as_ref()]
            .iter()
            .filter_map(|name| Some(Path::new(LIBRARIES.0).join(Path::new(name).file_name()?)))
            .collect(),
        _ if mount
            .path
            .parent()
            .is_some_and(|above| above.ends_with("bin")) =>
        {
            vec![Path::new(PROGRAMS.0).join(own)]
        }
        _ => Vec::new(),
    }
}

impl Files {
    /// A file that the `edits` name and the host lacks is left out.
    fn of(edits: &[Edits]) -> Files {
        let mut sources = BTreeMap::new();
        for Edits {
            device_nodes,
            mounts,
            ..
        } in edits
        {
            let devices = device_nodes
                .iter()
                .filter_map(|node| Some((node.path.strip_prefix("/dev").ok()?.into(), node)));
            let files = mounts
                .iter()
                .flat_map(|mount| places(mount).into_iter().map(move |inner| (inner, mount)));
            devices
                .chain(files)
                .for_each(|(inner, from)| _ = sources.entry(inner).or_insert(from.source()));
        }
        let variables = edits
            .iter()
            .flat_map(|edits| &edits.env)
            .filter_map(|entry| entry.split_once('='));
        Files {
            binds: sources
                .into_iter()
                .filter_map(|(inner, source)| Bind::new(source, inner).ok())
                .collect(),
            variables: variables
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
        }
    }

    pub(super) fn adapt(&self, environment: &mut Vec<(OsString, OsString)>) {
        for (name, value) in &self.variables {
            environment.retain(|(other, _)| other != name);
            environment.push((name.clone(), value.clone()));
        }
        for (directory, name) in [LIBRARIES, PROGRAMS] {
            if !self
                .binds
                .iter()
                .any(|bind| bind.inner.starts_with(directory))
            {
                continue;
            }
            let first = Path::new("/dev").join(directory).into_os_string();
            match environment.iter_mut().find(|(other, _)| other == name) {
                // An empty entry would stand for the working directory.
                Some((_, value)) if value.is_empty() => *value = first,
                Some((_, value)) => *value = [&*first, value].join(OsStr::new(":")),
                // Without PATH programs search a list of their own.
                None if name == PROGRAMS.1 => {}
                None => environment.push((name.into(), first)),
            }
        }
    }
}

#[test]
fn only_the_drivers_own_libraries_of_64_bits_are_taken() {
    let cache = "4 libs found in cache `/etc/ld.so.cache'
\tlibcudart.so.12 (libc6,x86-64) => /lib/libcudart.so.12
\tlibcuda.so.1 (libc6,x86-64) => /lib/libcuda.so.1
\tlibcuda.so.1 (libc6) => /lib32/libcuda.so.1
\tlibnvidia-ml.so.1 (libc6,x86-64) => /lib/libnvidia-ml.so.1";
    assert_eq!(
        of_nvidia(cache),
        ["/lib/libcuda.so.1", "/lib/libnvidia-ml.so.1"].map(PathBuf::from)
    );
}
