//! Reads `core-site.xml` and `hdfs-site.xml` as Hadoop's `Configuration` does: includes, final properties and variables.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use roxmltree::{Document, Node, ParsingOptions};
use weir_protocol::java::trim;

use super::entities::left_after_expansion;

/// The maximum total size of all Hadoop configuration files and their expanded XML entities. Each file counts as at least
/// [`MIN_FILE_BYTES`], which also limits the number of files.
const MAX_BYTES: usize = 2 << 20;
const MIN_FILE_BYTES: usize = 8 << 10;
/// The nesting limit for elements and includes together.
const MAX_DEPTH: usize = 32;
/// Hadoop's limit on variable substitutions in one value.
const MAX_SUBSTITUTIONS: usize = 20;
/// The limit on the total size of all values read, including their expanded variables.
const MAX_EXPANDED_BYTES: usize = 2 * MAX_BYTES;

pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;
/// Reads a file, up to [`MAX_BYTES`] plus one byte.
type ReadFile<'a> = &'a dyn Fn(&Path) -> io::Result<Vec<u8>>;

/// Hadoop's properties, before their variables are expanded.
pub(super) struct Configuration<'a> {
    values: BTreeMap<String, String>,
    finals: BTreeSet<String>,
    env: Environment<'a>,
    expanded_bytes: Cell<usize>,
}

impl<'a> Configuration<'a> {
    /// Reads `core-site.xml` and `hdfs-site.xml` in `dir`, each of which may be missing. Input is untrusted.
    pub(super) fn load(dir: Option<&Path>, env: Environment<'a>) -> Result<Self, String> {
        let read = |path: &Path| {
            let mut bytes = Vec::new();
            File::open(path)?.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes).map(|_| bytes)
        };
        Self::load_with(dir, env, &read)
    }

    fn load_with(dir: Option<&Path>, env: Environment<'a>, read: ReadFile<'_>) -> Result<Self, String> {
        let mut into = Configuration {
            values: BTreeMap::new(),
            finals: BTreeSet::new(),
            env,
            expanded_bytes: Cell::new(0),
        };
        if let Some(dir) = dir {
            let mut loader = Loader { into: &mut into, dir, read, left_bytes: MAX_BYTES };
            for name in ["core-site.xml", "hdfs-site.xml"] {
                loader.file(&dir.join(name), 0)?;
            }
        }
        Ok(into)
    }

    /// Overrides a property, even a final one.
    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.values.insert(name.to_owned(), value.to_owned());
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.values.keys().map(String::as_str)
    }

    /// Returns the value of the property `name` with its variables expanded. Expansion goes from left to right and stops at
    /// the first undefined variable.
    pub(super) fn get(&self, name: &str) -> Result<Option<String>, String> {
        let Some(written) = self.values.get(name) else { return Ok(None) };
        self.count(written)?;
        let mut value = written.clone();
        for _ in 0..MAX_SUBSTITUTIONS {
            let Some((at, reference)) = first_reference(&value) else { return Ok(Some(value)) };
            let text = self.variable(&reference[2..reference.len() - 1]);
            self.count(text.as_deref().unwrap_or_default())?;
            match text {
                None => return Ok(Some(value)),
                Some(text) if text.contains(reference) => return Ok(Some(written.clone())),
                Some(text) if value.len() + text.len() > MAX_BYTES => break,
                Some(text) => value = [&value[..at], &text, &value[at + reference.len()..]].concat(),
            }
        }
        Err(format!("the variables in Hadoop's property {name} refer to each other, or are too many"))
    }

    /// Looks up a Hadoop property as [`Self::get`] does, and trims its value. An empty value counts as unset.
    pub(super) fn get_trimmed(&self, name: &str) -> Result<Option<String>, String> {
        Ok(self.get(name)?.map(|value| trim(&value).to_owned()).filter(|value| !value.is_empty()))
    }

    fn count(&self, text: &str) -> Result<(), String> {
        self.expanded_bytes.set(self.expanded_bytes.get().saturating_add(text.len()));
        if self.expanded_bytes.get() > MAX_EXPANDED_BYTES {
            return Err("the variables in Hadoop's configuration expand to more than 4 MiB".to_owned());
        }
        Ok(())
    }

    fn variable(&self, name: &str) -> Option<String> {
        let from_env = name.strip_prefix("env.").and_then(|rest| match rest.split_once('-') {
            None => (self.env)(rest),
            Some((variable, default)) => match variable.strip_suffix(':') {
                Some(variable) => (self.env)(variable).filter(|value| !value.is_empty()),
                None => (self.env)(variable),
            }
            .or_else(|| Some(default.to_owned())),
        });
        from_env.or_else(|| self.values.get(name).cloned())
    }
}

/// Finds the first variable reference `${name}` in `value` whose name has no space and no `$`. Returns its position and its
/// text.
fn first_reference(value: &str) -> Option<(usize, &str)> {
    value.match_indices("${").find_map(|(at, _)| {
        let length = value[at + 2..].find(['}', ' ', '$']).filter(|length| *length > 0)?;
        let reference = &value[at..at + length + 3];
        reference.ends_with('}').then_some((at, reference))
    })
}

struct Loader<'a, 'b> {
    into: &'a mut Configuration<'b>,
    dir: &'a Path,
    read: ReadFile<'a>,
    left_bytes: usize,
}

impl Loader<'_, '_> {
    /// Reads a file's text, or returns `None` if the file does not exist.
    fn text(&mut self, path: &Path) -> Result<Option<String>, String> {
        let bytes = match (self.read)(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|error| format!("{}: {error}", path.display()))?,
        };
        self.left_bytes = self.left_bytes.checked_sub(bytes.len().max(MIN_FILE_BYTES)).ok_or_else(|| {
            format!("{}: Hadoop's configuration has too many files, or more than 2 MiB", path.display())
        })?;
        Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// Loads the properties of a file, and returns whether it exists.
    fn file(&mut self, path: &Path, depth: usize) -> Result<bool, String> {
        let Some(text) = self.text(path)? else { return Ok(false) };
        let refuse = |why: &dyn std::fmt::Display| format!("{}: {why}", path.display());
        // Read the file of each external XML entity between two parse attempts, because the parser borrows the entity's text
        // and so needs it in advance.
        let mut entities = BTreeMap::<String, String>::new();
        loop {
            let left_bytes = left_after_expansion(&text, &entities, self.left_bytes).ok_or_else(|| {
                refuse(&"its entities are too many, nest too deeply, or expand to more than 2 MiB")
            })?;
            let wanted = RefCell::new(None);
            {
                let resolve = |_: Option<&str>, uri: &str| match entities.get(uri) {
                    Some(text) => Ok(Some(text.as_str())),
                    None => Err(wanted.borrow_mut().insert(uri.to_owned()).clone()),
                };
                let options =
                    ParsingOptions { allow_dtd: true, entity_resolver: Some(&resolve), ..Default::default() };
                match Document::parse_with_options(&text, options) {
                    Ok(document) => {
                        self.left_bytes = left_bytes;
                        return self.element(document.root_element(), depth).map(|()| true);
                    }
                    Err(error) if wanted.borrow().is_none() => return Err(refuse(&error)),
                    Err(_) => {}
                }
            }
            let uri = wanted.take().unwrap_or_default();
            let entity = self.text(&local_path(path.parent().unwrap_or(self.dir), &uri)?)?;
            let entity = entity.ok_or_else(|| refuse(&format_args!("the entity {uri} does not exist")))?;
            entities.insert(uri, entity);
        }
    }

    fn element(&mut self, element: Node<'_, '_>, depth: usize) -> Result<(), String> {
        if depth > MAX_DEPTH {
            return Err(format!(
                "the files in {} include each other, or nest too deeply",
                self.dir.display()
            ));
        }
        let mut children = element.children().filter(Node::is_element);
        match (element.tag_name().name(), element.attribute("href")) {
            ("property", _) => self.property(element),
            // A relative name is resolved against the configuration directory, even in an included file.
            ("include", Some(href)) => {
                if !self.file(&local_path(self.dir, href)?, depth + 1)? {
                    let fallback =
                        children.find(|it| it.tag_name().name() == "fallback").ok_or_else(|| {
                            format!("{href}, which a file in {} includes, does not exist", self.dir.display())
                        })?;
                    self.element(fallback, depth + 1)?;
                }
            }
            _ => children.try_for_each(|child| self.element(child, depth + 1))?,
        }
        Ok(())
    }

    fn property(&mut self, element: Node<'_, '_>) {
        // A property's field given as a child element with text takes precedence over the XML attribute of the same name.
        let field = |name: &str| {
            let texts = element.children().filter(|it| it.tag_name().name() == name).map(|field| {
                field.descendants().filter(Node::is_text).filter_map(|it| it.text()).collect::<String>()
            });
            texts.rev().find(|text| !text.is_empty()).or_else(|| element.attribute(name).map(str::to_owned))
        };
        let Some(name) = field("name").map(|name| trim(&name).to_owned()) else { return };
        if let Some(value) = field("value").filter(|_| !self.into.finals.contains(&name)) {
            self.into.values.insert(name.clone(), value);
        }
        if field("final").is_some_and(|text| text == "true") {
            self.into.finals.insert(name);
        }
    }
}

/// Resolves an include in a Hadoop configuration file to a local path. `reference` is a path relative to `dir`, or a `file:`
/// URL.
fn local_path(dir: &Path, reference: &str) -> Result<PathBuf, String> {
    let Ok(url) = url::Url::parse(reference) else { return Ok(dir.join(reference)) };
    url.to_file_path().ok().filter(|_| url.scheme() == "file").ok_or_else(|| {
        format!(
            "a file in {} includes a {}: URL; only local files can be included",
            dir.display(),
            url.scheme()
        )
    })
}

/// Fuzzes the loader. `data` is `core-site.xml`, then a zero byte, then the text of every other file.
pub(in crate::store) fn fuzz(data: &[u8]) {
    let mut files = data.splitn(2, |byte| *byte == 0);
    let (first, other) = (files.next(), files.next());
    let read = |path: &Path| {
        let text = if path.ends_with("core-site.xml") { first } else { other };
        text.map(<[u8]>::to_vec).ok_or(io::ErrorKind::NotFound.into())
    };
    let Ok(configuration) = Configuration::load_with(Some(Path::new("/")), &|_| None, &read) else { return };
    for name in configuration.names() {
        if let Ok(Some(value)) = configuration.get(name) {
            super::settings::file_mode(&value);
        }
    }
    let _ = super::settings::name_service(&configuration, "ns");
}
