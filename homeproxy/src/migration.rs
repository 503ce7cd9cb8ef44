//! Pages on the wire, in both directions. The [tracer](crate::tracer) decides when.

pub(crate) mod deputy_memory;

/// From a host to home.
pub(crate) mod to_home {
    pub(crate) mod postcopy;
    pub(crate) mod precopy;
}

/// From home to a host.
pub(crate) mod to_host {
    pub(crate) mod family;
    pub(crate) mod precopy;
    pub(crate) mod retained_memory;
    pub(crate) mod templates;
}
