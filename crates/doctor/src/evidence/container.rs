//! Out-of-memory kills and container limits in dmesg, `kubectl describe pod`, manifests, systemd units and crash logs.

use super::kernel::Kernel;
use super::lines::Line;
use crate::pattern::{groups, pattern};

/// Finds the lines about OOM kills and container limits in any text.
#[derive(Debug, Default)]
pub(super) struct ContainerParser {
    found: Kernel,
    in_limits: bool,
    awaits_number: bool,
    /// Whether the last shell command asked if a container was OOM-killed, so that its result follows.
    awaits_flag: bool,
    /// Whether a killed container's limit is expected next; `kubectl describe` prints it after the container's state.
    awaits_limit: bool,
    /// Whether the memory limit that was found is known to be the killed container's, and not a sidecar's.
    limit_is_final: bool,
    /// The cgroup limit from dmesg and its line. It is kept because dmesg prints it before it names the killed process.
    logged_limit: Option<(u64, u64)>,
    /// The last process that the kernel killed. It avoids counting a kill twice, because the kernel may log it on two lines.
    last_victim: String,
    /// The number of the kernel log line that says that the JVM invoked the OOM killer. It is cleared when a line names the killed
    /// process.
    invoked: Option<u64>,
    /// The line number of a sentence that reports an OOM kill. It counts only if no program output shows a kill.
    told: Option<u64>,
}

impl ContainerParser {
    /// Parses a line, and returns whether it is in one of the known formats for OOM kills and container limits.
    pub(super) fn scan(&mut self, line: Line<'_>) -> bool {
        let text = line.text;
        let at = |bytes: Option<u64>| {
            bytes.filter(|bytes| (1..1 << 60).contains(bytes)).map(|bytes| (bytes, line.number))
        };
        let kib = |number: &str| at(size(number, "Ki"));
        let in_limits = self.in_limits;
        self.in_limits = pattern!(r#"(?i)^(?:limits:|"limits": ?\{)$"#).is_match(text)
            || (in_limits && pattern!(r#"^"?[\w./-]+"?:\s+[^\s{]\S*$"#).is_match(text));
        if std::mem::take(&mut self.awaits_number) && text.bytes().all(|byte| byte.is_ascii_digit()) {
            self.found.group_limit = at(text.parse().ok()).or(self.found.group_limit);
        } else if std::mem::take(&mut self.awaits_flag) && text == "true" {
            self.killed(line);
        } else if let Some([pid, name]) =
            groups(pattern!(r"Kill(?:ed)? process (\d+)(?:, UID \d+,)? \(([^)]*)\)"), text)
        {
            let limit = self.logged_limit.take();
            self.invoked = None;
            if pattern!("java|kafka|data-plane").is_match(name) {
                if self.last_victim != pid {
                    self.killed(line);
                    pid.clone_into(&mut self.last_victim);
                    self.found.host_exhausted = text.contains("Out of memory");
                }
                self.found.group_limit = limit.or(self.found.group_limit);
                self.found.anonymous =
                    groups(pattern!(r"anon-rss:(\d+)kB"), text).and_then(|[size]| kib(size));
            }
        } else if pattern!(r"(?:java|kafka|data-plane)\S* invoked oom-killer").is_match(text) {
            self.invoked = Some(line.number);
            self.found.host_exhausted = self.found.group_kills.is_none();
        } else if self.invoked.is_some() && pattern!("mem_cgroup_o|CONSTRAINT_MEMCG").is_match(text) {
            self.found.host_exhausted = false;
        } else if let Some([limit]) = groups(pattern!(r"\bmemory: usage \d+kB, limit (\d+)kB"), text) {
            self.logged_limit = kib(limit);
        } else if pattern!(
            r#"(?i)\breason"?:\s*"?OOMKilled|OOMKilled"?:\s*true|\d/\d+\s+OOMKilled\s|result:? '?oom-kill"#
        )
        .is_match(text)
        {
            self.killed(line);
            self.awaits_limit = text.starts_with("Reason");
        } else if let Some([name, number, unit]) = groups(
            pattern!(
                r#"^"?(memory|Memory|mem_limit|memory_limit_in_bytes)"?:\s*["']?([\d.]+) ?([A-Za-z]{0,2})["']?,?$"#
            ),
            text,
        ) {
            let limit = at(match name {
                "memory" if in_limits => size(number, unit).or_else(|| binary_size(number, unit)),
                "memory" => None,
                _ => binary_size(number, unit),
            });
            if limit.is_some()
                && !self.limit_is_final
                && (self.awaits_limit || limit > self.found.group_limit)
            {
                (self.found.group_limit, self.limit_is_final) = (limit, self.awaits_limit);
            }
            return limit.is_some();
        } else if let Some([number, unit]) = groups(
            pattern!(r"^Memory(?:Max=|Limit=|: .*\b(?:max|limit): )([\d.]+)([KMGT]?)(?:$|[ ),])"),
            text,
        ) {
            self.found.group_limit = self.found.group_limit.or(at(binary_size(number, unit)));
        } else if let Some([total, free]) =
            groups(pattern!(r"^Memory: \d+k page, physical (\d+)k ?\((\d+)k free"), text)
        {
            (self.found.machine, self.found.machine_free) = (kib(total), kib(free));
        } else if let Some([count]) = groups(pattern!(r"^/proc/sys/vm/max_map_count \(.*\): *(\d+)"), text) {
            self.found.max_maps = at(count.parse().ok());
        } else {
            return false;
        }
        true
    }

    /// Notes a shell command whose output may follow as a bare value: the cgroup's memory limit, or whether a container was
    /// OOM-killed.
    pub(super) fn command(&mut self, text: &str) {
        self.awaits_number = pattern!(r"cat \S*/memory\.(?:max|limit_in_bytes)$").is_match(text);
        self.awaits_flag = text.contains(".State.OOMKilled");
    }

    /// Parses a clause of prose or a shell command, and returns whether it reports an OOM kill or gives a container's memory
    /// limit.
    pub(super) fn scan_prose(&mut self, line: Line<'_>) -> bool {
        let limit = pattern!(
            r#"(?:docker run\b.* (?:--memory[= ]|-m )|limits["']?: *\{[^}]*memory["']?: *["']?|limits\.memory[=:] *)([\d.]+) ?([MGmg])"#
        );
        if let Some([number, unit]) = groups(limit, line.text) {
            return self.scan(Line { text: &format!("mem_limit: {number}{unit}"), ..line });
        }
        let is_told = pattern!(r"(?i)\bOOM[ -]?Killed\b(?:$|[^\x22:=])|\bOOM[ -]?killer (?:kill|terminat)|(?:killed|terminated) by the (?:\w+ )?OOM[ -]?killer|被 ?OOM[ -]?Kill").is_match(line.text)
            && !pattern!(
                r"(?i)\b(?:if|be|avoid\w*|prevent\w*|otherwise|risk|alert\w*|false)\b|避免|防止|可能|否则|会"
            )
            .is_match(line.text);
        self.told = self.told.or(is_told.then_some(line.number));
        is_told
    }

    fn killed(&mut self, line: Line<'_>) {
        self.found.group_kills.get_or_insert((0, line.number)).0 += 1;
    }

    pub(super) fn finish(mut self) -> Option<Kernel> {
        self.found.group_kills = self.found.group_kills.or(self.invoked.or(self.told).map(|line| (1, line)));
        self.found.host_exhausted &= self.found.group_kills.is_some();
        (self.found != Kernel::default()).then_some(self.found)
    }
}

/// A Kubernetes quantity in bytes: `4Gi` is binary, `4G` decimal.
fn size(number: &str, unit: &str) -> Option<u64> {
    let base: f64 = if unit.ends_with('i') { 1024.0 } else { 1000.0 };
    let power = ["", "K", "M", "G", "T"]
        .iter()
        .position(|prefix| unit.trim_end_matches('i').replace('k', "K") == *prefix)?;
    super::as_bytes(number.parse::<f64>().ok()? * base.powi(power as i32))
}

/// A size of Docker or systemd in bytes: `4g`, `4GB` and `1.5G` are all binary.
fn binary_size(number: &str, unit: &str) -> Option<u64> {
    size(number, &format!("{}i", unit.to_ascii_uppercase().trim_end_matches(['B', 'I'])))
}
