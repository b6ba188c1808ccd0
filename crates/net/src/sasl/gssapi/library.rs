//! A safe wrapper over MIT's `libgssapi_krb5.so.2` (RFC 2744), which is loaded at first use so that weir builds and runs
//! without it.
//!
//! Safety, for every call here: the signatures are those of `gssapi.h`, `gssapi_ext.h` and `krb5.h`; the library is never
//! unloaded; inputs are borrowed for the call only, and the library does not write to them; each handle and output buffer
//! is null or the library's, has one owner, and is released once by that owner's `Drop`.
#![allow(unsafe_code)]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr::{null, null_mut};
use std::sync::LazyLock;

use super::Initiator;
use crate::sasl::error::KerberosError;

const FILE: &str = "libgssapi_krb5.so.2";
const COMPLETE: u32 = 0;
const CONTINUE_NEEDED: u32 = 1;
const INITIATE: c_int = 1;
const ACCEPT: c_int = 2;
const INDEFINITE: u32 = u32::MAX;
const MUTUAL_FLAG: u32 = 2;
const SEQUENCE_FLAG: u32 = 8;
const INTEGRITY_FLAG: u32 = 32;
const ANONYMOUS_FLAG: u32 = 64;
const KERBEROS: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
const PRINCIPAL_NAME: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01";
const SERVICE_NAME: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04";

type Raw = *mut c_void;

/// The C structure `gss_buffer_desc` of GSS-API.
#[repr(C)]
struct Buffer(usize, *const u8);

/// The layout of the C structures `gss_OID_desc` and `gss_key_value_set_desc` of GSS-API.
#[repr(C)]
struct List<T>(u32, *const T);

/// The C structure `gss_OID_set_desc` of GSS-API.
#[repr(C)]
struct OidSet(usize, *const List<u8>);

macro_rules! functions {
    ($($name:ident($($argument:ty),*) $(-> $result:ty)?;)*) => {
        struct Library {
            $($name: unsafe extern "C" fn($($argument),*) $(-> $result)?,)*
            _loaded: libloading::Library,
        }

        static LIBRARY: LazyLock<Result<Library, KerberosError>> = LazyLock::new(|| {
            let failed = |error: libloading::Error| {
                let cause = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
                KerberosError::Unavailable(format!("GSSAPI needs {FILE} (package libgssapi-krb5-2 or krb5-libs): {cause}"))
            };
            // SAFETY: the function signatures are those of the C headers, the library is never unloaded, and its
            // initializers have no preconditions.
            unsafe {
                let loaded = libloading::Library::new(FILE).map_err(failed)?;
                Ok(Library { $($name: *loaded.get(stringify!($name)).map_err(failed)?,)* _loaded: loaded })
            }
        });
    };
}

functions! {
    gss_import_name(*mut u32, *const Buffer, *const List<u8>, *mut Raw) -> u32;
    gss_display_name(*mut u32, Raw, *mut Buffer, *mut Raw) -> u32;
    gss_display_status(*mut u32, u32, c_int, Raw, *mut u32, *mut Buffer) -> u32;
    gss_acquire_cred_from(*mut u32, Raw, u32, *const OidSet, c_int, *const List<[*const c_char; 2]>, *mut Raw, *mut Raw, *mut u32) -> u32;
    gss_init_sec_context(*mut u32, Raw, *mut Raw, Raw, *const List<u8>, u32, u32, Raw, *const Buffer, *mut Raw, *mut Buffer, *mut u32, *mut u32) -> u32;
    gss_accept_sec_context(*mut u32, *mut Raw, Raw, *const Buffer, Raw, *mut Raw, *mut Raw, *mut Buffer, *mut u32, *mut u32, *mut Raw) -> u32;
    gss_wrap(*mut u32, Raw, c_int, u32, *const Buffer, *mut c_int, *mut Buffer) -> u32;
    gss_unwrap(*mut u32, Raw, *const Buffer, *mut Buffer, *mut c_int, *mut u32) -> u32;
    gss_release_buffer(*mut u32, *mut Buffer) -> u32;
    gss_release_name(*mut u32, *mut Raw) -> u32;
    gss_release_cred(*mut u32, *mut Raw) -> u32;
    gss_delete_sec_context(*mut u32, *mut Raw, *mut Buffer) -> u32;
    krb5_init_context(*mut Raw) -> i32;
    krb5_get_default_realm(Raw, *mut *mut c_char) -> i32;
    krb5_free_default_realm(Raw, *mut c_char);
    krb5_free_context(Raw);
}

fn library() -> Result<&'static Library, KerberosError> {
    LIBRARY.as_ref().map_err(Clone::clone)
}

fn input(bytes: &[u8]) -> Buffer {
    Buffer(bytes.len(), bytes.as_ptr())
}

fn list<T>(items: &[T]) -> List<T> {
    List(items.len() as u32, items.as_ptr())
}

/// The output buffer and the status codes that a GSS-API call returned.
struct CallResult {
    bytes: Vec<u8>,
    major: u32,
    minor: u32,
}

impl Library {
    /// Calls a GSS-API function that writes a minor status code and fills an output buffer.
    fn raw_call(&self, call: impl FnOnce(&mut u32, &mut Buffer) -> u32) -> CallResult {
        let (mut minor, mut output) = (0, Buffer(0, null()));
        let major = call(&mut minor, &mut output);
        if output.1.is_null() {
            return CallResult { bytes: Vec::new(), major, minor };
        }
        // SAFETY: the Kerberos library has allocated the output buffer with the length that it reports, and the bytes are
        // copied before the buffer is released.
        let bytes = unsafe { std::slice::from_raw_parts(output.1, output.0) }.to_vec();
        // SAFETY: the output buffer is null or was allocated by the Kerberos library, and is released only here.
        unsafe { (self.gss_release_buffer)(&mut 0, &mut output) };
        CallResult { bytes, major, minor }
    }

    /// Returns the output of a GSS-API call, and whether the call completed. A status such as "duplicate token" is an error.
    fn call(
        &self,
        call: impl FnOnce(&mut u32, &mut Buffer) -> u32,
    ) -> Result<(Vec<u8>, bool), KerberosError> {
        let CallResult { bytes, major, minor } = self.raw_call(call);
        if matches!(major, COMPLETE | CONTINUE_NEEDED) {
            return Ok((bytes, major == COMPLETE));
        }
        let (code, kind) = if minor == 0 { (major, 1) } else { (minor, 2) };
        // SAFETY: `gss_display_status` has the signature of the C header, and its output pointers are valid during the call.
        let CallResult { bytes: text, .. } = self.raw_call(|minor, out| unsafe {
            (self.gss_display_status)(minor, code, kind, null_mut(), &mut 0, out)
        });
        // Sanitize and shorten the library's error text, because it can repeat names from the peer's ticket.
        let text = String::from_utf8_lossy(&text).replace(char::is_control, " ");
        Err(KerberosError::Library(text.chars().take(300).collect()))
    }

    fn name(&self, text: &str, kind: &[u8]) -> Result<Handle, KerberosError> {
        let mut name = Handle(null_mut(), self.gss_release_name);
        // SAFETY: `gss_import_name` only reads its inputs, during the call. The name that it returns has one owner.
        self.call(|minor, _| unsafe {
            (self.gss_import_name)(minor, &input(text.as_bytes()), &list(kind), &mut name.0)
        })?;
        Ok(name)
    }

    fn credential(
        &self,
        principal: Option<&str>,
        usage: c_int,
        store: &[(&CStr, Option<&str>)],
    ) -> Result<Handle, KerberosError> {
        let name = principal.map(|principal| self.name(principal, PRINCIPAL_NAME)).transpose()?;
        let name = name.as_ref().map_or(null_mut(), |name| name.0);
        let values: Result<Vec<_>, _> = store
            .iter()
            .filter_map(|(key, value)| Some(CString::new((*value)?).map(|value| (*key, value))))
            .collect();
        let values = values.map_err(|_| KerberosError::NullInPath)?;
        let pairs: Vec<_> = values.iter().map(|(key, value)| [key.as_ptr(), value.as_ptr()]).collect();
        let (store, kerberos) = (list(&pairs), list(KERBEROS));
        let store: *const _ = if pairs.is_empty() { null() } else { &store };
        let mut credential = Handle(null_mut(), self.gss_release_cred);
        // SAFETY: `gss_acquire_cred_from` only reads its inputs, during the call. The credential that it returns has one
        // owner.
        self.call(|minor, _| unsafe {
            let mechanisms = OidSet(1, &kerberos);
            (self.gss_acquire_cred_from)(
                minor,
                name,
                INDEFINITE,
                &mechanisms,
                usage,
                store,
                &mut credential.0,
                null_mut(),
                null_mut(),
            )
        })?;
        Ok(credential)
    }
}

/// A handle to a GSS-API name or credential, with the library function that releases it.
struct Handle(Raw, unsafe extern "C" fn(*mut u32, *mut Raw) -> u32);

impl Drop for Handle {
    fn drop(&mut self) {
        if !self.0.is_null() {
            // SAFETY: the handle came from the Kerberos library, and only this owner releases it, once.
            unsafe { (self.1)(&mut 0, &mut self.0) };
        }
    }
}

/// A GSSAPI security context, for either the client's or the broker's side of a Kerberos login.
pub(super) struct Context {
    library: &'static Library,
    context: Raw,
    credential: Handle,
    /// The name of the Kerberos service to authenticate to, if this context is the client's side.
    target: Option<Handle>,
    peer: String,
}

// SAFETY: the library's handles belong to no thread. A context is not `Sync`, so calls on it never overlap.
unsafe impl Send for Context {}

impl Context {
    pub(super) fn acceptor(principal: &str, keytab: Option<&str>) -> Result<Self, KerberosError> {
        let library = library()?;
        let credential = library.credential(Some(principal), ACCEPT, &[(c"keytab", keytab)])?;
        Ok(Self { library, context: null_mut(), credential, target: None, peer: String::new() })
    }

    pub(super) fn initiator(initiator: &Initiator, host: &str) -> Result<Self, KerberosError> {
        let library = library()?;
        let Initiator { service, principal, keytab, ticket_cache } = initiator;
        // Name an in-memory credential cache of this process, in which the Kerberos library keeps and renews the tickets
        // that it gets with a key tab.
        let own_cache = keytab.as_ref().map(|keytab| format!("MEMORY:weir {keytab} {principal:?}"));
        let store = [
            (c"client_keytab", keytab.as_deref()),
            (c"ccache", own_cache.as_deref().or(ticket_cache.as_deref())),
        ];
        let credential = library.credential(principal.as_deref(), INITIATE, &store)?;
        let target = Some(library.name(&format!("{service}@{host}"), SERVICE_NAME)?);
        Ok(Self { library, context: null_mut(), credential, target, peer: String::new() })
    }

    /// Processes the peer's GSSAPI token, which is untrusted. Returns the token to send back, and whether the security
    /// context is now established.
    pub(super) fn step(&mut self, token: &[u8]) -> Result<(Vec<u8>, bool), KerberosError> {
        let (library, credential, token) = (self.library, self.credential.0, input(token));
        let (context, mut flags) = (&mut self.context, 0);
        if let Some(target) = &self.target {
            let wanted = MUTUAL_FLAG | SEQUENCE_FLAG | INTEGRITY_FLAG;
            // SAFETY: each handle passed to `gss_init_sec_context` is null or the Kerberos library's, and the inputs are
            // only read during the call.
            return library.call(|minor, out| unsafe {
                (library.gss_init_sec_context)(
                    minor,
                    credential,
                    context,
                    target.0,
                    &list(KERBEROS),
                    wanted,
                    0,
                    null_mut(),
                    &token,
                    null_mut(),
                    out,
                    null_mut(),
                    null_mut(),
                )
            });
        }
        let mut peer = Handle(null_mut(), library.gss_release_name);
        // SAFETY: each handle passed to `gss_accept_sec_context` is null or the Kerberos library's, and the inputs are only
        // read during the call.
        let (response, is_established) = library.call(|minor, out| unsafe {
            (library.gss_accept_sec_context)(
                minor,
                context,
                credential,
                &token,
                null_mut(),
                &mut peer.0,
                null_mut(),
                out,
                &mut flags,
                null_mut(),
                null_mut(),
            )
        })?;
        if is_established {
            if flags & ANONYMOUS_FLAG != 0 {
                return Err(KerberosError::AnonymousTicket);
            }
            // SAFETY: the peer's name handle is null or the Kerberos library's, and stays alive during `gss_display_name`.
            let (name, _) = library
                .call(|minor, out| unsafe { (library.gss_display_name)(minor, peer.0, out, null_mut()) })?;
            self.peer = String::from_utf8(name).map_err(|_| KerberosError::PrincipalNotUtf8)?;
        }
        Ok((response, is_established))
    }

    /// The client's Kerberos principal. It is known on the server's side once the GSS-API security context is established.
    pub(super) fn peer(&self) -> &str {
        &self.peer
    }

    /// Protects the integrity of a message.
    pub(super) fn wrap(&self, message: &[u8]) -> Result<Vec<u8>, KerberosError> {
        let Self { library, context, .. } = *self;
        // SAFETY: the security context is null or the Kerberos library's, and `gss_wrap` only reads the message during the
        // call.
        Ok(library
            .call(|minor, out| unsafe {
                (library.gss_wrap)(minor, context, 0, 0, &input(message), null_mut(), out)
            })?
            .0)
    }

    /// Checks the integrity of a message and returns its content. Input is untrusted.
    pub(super) fn unwrap(&self, message: &[u8]) -> Result<Vec<u8>, KerberosError> {
        let Self { library, context, .. } = *self;
        // SAFETY: the security context is null or the Kerberos library's, and `gss_unwrap` only reads the message during the
        // call.
        Ok(library
            .call(|minor, out| unsafe {
                (library.gss_unwrap)(minor, context, &input(message), out, null_mut(), null_mut())
            })?
            .0)
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        if !self.context.is_null() {
            // SAFETY: the security context came from the Kerberos library, and only this owner deletes it, once.
            unsafe { (self.library.gss_delete_sec_context)(&mut 0, &mut self.context, null_mut()) };
        }
    }
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// `default_realm` of the Kerberos configuration; empty if there is none.
pub(super) fn default_realm() -> String {
    let Ok(library) = library() else { return String::new() };
    let (mut context, mut name, mut realm) = (null_mut(), null_mut(), String::new());
    // SAFETY: the `krb5_*` functions have the signatures of `krb5.h`. Each output is used only after its call has succeeded,
    // and the realm's name ends with a null.
    unsafe {
        if (library.krb5_init_context)(&mut context) == 0 {
            if (library.krb5_get_default_realm)(context, &mut name) == 0 {
                realm = CStr::from_ptr(name).to_string_lossy().into_owned();
                (library.krb5_free_default_realm)(context, name);
            }
            (library.krb5_free_context)(context);
        }
    }
    realm
}
