//! The `process_*` metrics, with the names and units that the Prometheus client libraries give them.

use std::fmt::Write as _;

use accord_os::process::Usage;

/// Appends the metrics that could be read.
pub fn write(text: &mut String, usage: &Usage) {
    let float = |value: Option<u64>| value.map(|value| value as f64);
    #[rustfmt::skip]
    let metrics = [
        ("cpu_seconds_total", "counter", "User and system CPU time.", usage.cpu_seconds),
        ("open_fds", "gauge", "Open file descriptors.", float(usage.open_fds)),
        ("max_fds", "gauge", "Limit of open file descriptors.", float(usage.max_fds)),
        ("resident_memory_bytes", "gauge", "Resident memory size.", float(usage.resident_bytes)),
        ("virtual_memory_bytes", "gauge", "Virtual memory size.", float(usage.virtual_bytes)),
        ("virtual_memory_max_bytes", "gauge", "Limit of virtual memory.", float(usage.virtual_bytes_max)),
        ("start_time_seconds", "gauge", "Start of the process, in Unix time.", usage.start_seconds),
        ("threads", "gauge", "Operating system threads.", float(usage.threads)),
    ];
    for (name, kind, help, value) in metrics {
        if let Some(value) = value {
            writeln!(
                text,
                "# HELP process_{name} {help}\n# TYPE process_{name} {kind}\nprocess_{name} {value}"
            )
            .expect("writing to a String cannot fail");
        }
    }
}
