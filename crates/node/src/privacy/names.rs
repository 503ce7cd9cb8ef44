//! What the name of a file says: that the file holds secrets, or that it is code. Pure.

use std::ffi::OsStr;
use std::path::Path;
use std::sync::OnceLock;

/// Files that hold secrets, in lower case.
static SECRET_FILES: Names = Names::new(
    ".env .env.* .env-* .env_* *.env .envrc* .dev.vars* .netrc .npmrc .yarnrc.yml .pypirc \
    .pgpass .my.cnf .htpasswd .git-credentials .vault* id_rsa* id_dsa* id_ecdsa* id_ed25519* *.pem *.key *.p8 *.p12 \
    *.pfx *.ppk *.jks *.keystore *.keytab *.kdbx *.ovpn *.tfvars *.tfvars.json *.tfstate *.tfstate.backup kubeconfig \
    *.kubeconfig credentials .credentials* credentials.* *credentials.json secret secrets .secret* secret.* secrets.* \
    *.secret *.secrets client_secret* service-account* service_account* token.json",
);
/// Directories of such files.
static SECRET_DIRECTORIES: Names =
    Names::new(".ssh .gnupg .aws .azure .kube .docker .secrets secrets");
/// The public certificates that Python's clients read at each start.
const CERTIFICATES: &str = "cacert.pem";

/// Sources, and what compilers make of them. Shell scripts are missing, since many only set passwords.
static CODE: Names = Names::new(
    "*.h *.c *.py *.pyc *.js *.mjs *.cjs *.rs *.rlib *.rmeta *.o *.a *.so *.node *.wasm *.cc *.cpp \
    *.cxx *.hh *.hpp *.hxx *.inl *.ipp *.tcc *.cu *.cuh *.S *.f90 *.pyi *.pyx *.pxd *.jsx *.tsx *.go *.java *.class \
    *.jar *.jmod *.kt *.scala *.rb *.pm *.lua *.R *.rdx *.ml *.mli *.cmi *.cmo *.cma *.cmx *.cmxa *.cmxs *.hs *.hi \
    *.jl *.ji *.beam *.mk *.cmake Makefile Kbuild",
);
/// Directories that package managers fill with published files.
static PACKAGE_DIRECTORIES: Names = Names::new("node_modules site-packages dist-packages");
/// What is code only in those: the manifests of packages, and extensions that videos have, too.
static CODE_OF_PACKAGES: Names =
    Names::new("package.json METADATA RECORD entry_points.txt top_level.txt *.ts *.mts *.cts");

/// Patterns with spaces between them. A `*` at one end stands for any text.
struct Names(&'static str, OnceLock<Vec<&'static [u8]>>);

impl Names {
    const fn new(text: &'static str) -> Names {
        Names(text, OnceLock::new())
    }

    fn has(&self, name: &OsStr) -> bool {
        let name = name.as_encoded_bytes();
        let split = || self.0.split(' ').map(str::as_bytes).collect();
        (self.1.get_or_init(split).iter()).any(|pattern| match pattern {
            [b'*', end @ ..] => name.ends_with(end),
            [start @ .., b'*'] => name.starts_with(start),
            _ => name == *pattern,
        })
    }
}

/// Whether the name of a file, or of a directory in its `path`, is usual for secrets.
pub(super) fn suggests_secret(path: &Path) -> bool {
    let mut names = path.iter().rev();
    let name = names.next().unwrap_or_default();
    name != CERTIFICATES && SECRET_FILES.has(&name.to_ascii_lowercase())
        || names.any(|name| SECRET_DIRECTORIES.has(name))
}

/// Whether a directory with this name holds installed packages.
pub(super) fn holds_packages(name: &OsStr) -> bool {
    PACKAGE_DIRECTORIES.has(name)
}

/// Whether a file is code. A hidden file, such as `.env.js`, is a setting.
pub(super) fn is_code(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    let is_version = |text: &str| text.split('.').all(|part| part.parse::<u32>().is_ok());
    let library = name.to_str().and_then(|name| name.split_once(".so."));
    !name.as_encoded_bytes().starts_with(b".")
        && (CODE.has(name)
            || library.is_some_and(|(_, version)| is_version(version))
            || CODE_OF_PACKAGES.has(name) && path.iter().any(holds_packages))
}
