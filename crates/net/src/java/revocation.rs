//! The revocation checks that a Kafka broker's JVM would make with the options in this process's environment.

use std::path::Path;

use super::options::{JvmOptions, MAX_FILE_BYTES, variable};
use crate::file::{FileError, read_file};

const CHECKS: &str = "com.sun.net.ssl.checkRevocation";
const OCSP: &str = "ocsp.enable";

/// Why weir's TLS settings may check certificates for revocation less strictly than Kafka's JVM would. The messages are
/// about `ssl.crl.location`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RevocationError {
    #[error("cannot tell which revocation checks {variable} asks for: {error}")]
    Unknown { variable: &'static str, error: FileError },
    #[error(
        "{variable} asks for certificate revocation checks (-D{CHECKS}=true) with OCSP ({OCSP} in {origin}), which weir does not \
         support; check a file of CRLs, and remove {OCSP}"
    )]
    Ocsp { variable: &'static str, origin: String },
    #[error(
        "it is not set, but {variable} asks for certificate revocation checks (-D{CHECKS}=true), and weir downloads no CRLs; name a \
         file with the authorities' CRLs, or remove the option to accept revoked certificates"
    )]
    NoCrls { variable: &'static str },
}

/// The JVM would check certificates for revocation.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Revocation {
    /// The environment variable whose JVM options enable certificate revocation checks.
    variable: &'static str,
    /// The variable or the file that turns on OCSP.
    ocsp: Option<String>,
}

impl Revocation {
    /// Reads the JVM options and the files that they name. Returns `None` if the JVM would not check for
    /// revocation.
    pub(crate) fn of_environment() -> Result<Option<Self>, RevocationError> {
        Self::of(variable)
    }

    fn of(environment: impl Fn(&str) -> Option<String>) -> Result<Option<Self>, RevocationError> {
        let mut options = JvmOptions::of(&environment);
        if let Some((variable, error)) = options.unread.take() {
            return Err(RevocationError::Unknown { variable, error });
        }
        let Some(variable) = options.enabled_by(CHECKS) else { return Ok(None) };
        // Also accept OCSP enabled with `-D`. Java reads it only as a security property, but an operator who passes it that
        // way expects OCSP.
        let mut ocsp = options.enabled_by(OCSP).map(str::to_owned);
        let own = environment("JAVA_HOME").map(|home| format!("{home}/conf/security/java.security"));
        let added = options
            .property("java.security.properties")
            .map(|(_, path)| path.trim_start_matches('=').trim_start_matches("file:").to_owned());
        for path in [added, own.filter(|path| Path::new(path).exists())].into_iter().flatten() {
            if let Some(is_enabled) = enables_ocsp(&text_of(variable, &path)?) {
                ocsp = ocsp.or(is_enabled.then(|| format!("{path:?}")));
                break;
            }
        }
        Ok(Some(Revocation { variable, ocsp }))
    }

    /// Refuses TLS settings that check certificates for revocation less strictly than Kafka's JVM would.
    pub(crate) fn check(&self, has_crls: bool) -> Result<(), RevocationError> {
        let variable = self.variable;
        match &self.ocsp {
            Some(origin) => Err(RevocationError::Ocsp { variable, origin: origin.clone() }),
            None if has_crls => Ok(()),
            None => Err(RevocationError::NoCrls { variable }),
        }
    }
}

fn text_of(variable: &'static str, path: &str) -> Result<String, RevocationError> {
    let bytes = read_file(Path::new(path), MAX_FILE_BYTES)
        .map_err(|error| RevocationError::Unknown { variable, error })?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Whether these Java security properties enable OCSP; `None` if they do not mention it.
fn enables_ocsp(properties: &str) -> Option<bool> {
    let is_separator = |c: char| c.is_ascii_whitespace() || c == '=' || c == ':';
    let mut values =
        properties.lines().filter_map(|line| line.trim().strip_prefix(OCSP)?.strip_prefix(is_separator));
    values.next_back().map(|value| value.trim_start_matches(is_separator).eq_ignore_ascii_case("true"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::java::options::VARIABLES;

    const ON: &str = "-Xmx1g -Dcom.sun.net.ssl.checkRevocation=True";
    const OFF: &str = "-Dcom.sun.net.ssl.checkRevocation=false";

    fn check(variables: &[(&str, &str)], has_crls: bool) -> Result<(), RevocationError> {
        let get = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
        Revocation::of(get)?.map_or(Ok(()), |it| it.check(has_crls))
    }

    #[test]
    fn checks_that_any_variable_asks_for_need_a_file_of_crls() {
        for variable in VARIABLES {
            assert!(check(&[(variable, ON)], false).unwrap_err().to_string().contains(variable));
            check(&[(variable, ON)], true).unwrap();
        }
        assert!(
            check(&[("JAVA_TOOL_OPTIONS", "-Dcom.sun.net.ssl.checkRevocation=\"true\"")], false).is_err()
        );
        assert!(check(&[("JAVA_TOOL_OPTIONS", OFF), ("KAFKA_OPTS", ON)], false).is_err());
        check(&[("KAFKA_OPTS", ON), ("_JAVA_OPTIONS", OFF)], false).unwrap();
        check(&[("KAFKA_OPTS", "-Dcom.sun.security.enableCRLDP=true")], false).unwrap();
    }

    #[test]
    fn files_of_options_and_of_security_properties_are_read() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path().to_str().unwrap();
        let write = |name: &str, text: &str| std::fs::write(format!("{home}/{name}"), text).unwrap();
        std::fs::create_dir_all(format!("{home}/conf/security")).unwrap();
        write("options", &format!("{ON}\n# {OFF}\n"));
        write("conf/security/java.security", "#ocsp.enable=false\nocsp.enable = true\n");
        write("off", "ocsp.enable=false");
        write("large", &" ".repeat(MAX_FILE_BYTES + 1));
        for start in ["@", "-XX:VMOptionsFile="] {
            let error = |name| {
                check(&[("KAFKA_OPTS", &format!("{start}{home}/{name}"))], false).unwrap_err().to_string()
            };
            assert!(error("options").contains("downloads no CRLs"));
            assert!(error("absent").contains("cannot read") && error("large").contains("larger than"));
        }
        let added = |name| format!("{ON} -Djava.security.properties={home}/{name}");
        check(&[("KAFKA_OPTS", &added("off")), ("JAVA_HOME", home)], true).unwrap();
        for variables in [
            &[("KAFKA_OPTS", ON), ("JAVA_HOME", home)][..],
            &[("KAFKA_OPTS", &added("conf/security/java.security"))],
            &[("KAFKA_OPTS", ON), ("JDK_JAVA_OPTIONS", "-Docsp.enable=true")],
        ] {
            assert!(check(variables, true).unwrap_err().to_string().contains("OCSP"), "{variables:?}");
        }
    }
}
