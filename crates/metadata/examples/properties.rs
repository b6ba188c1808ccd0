//! Prints the reference page of all properties as Markdown. `cargo xtask docs` writes it into the documentation.

fn main() {
    print!("{}", weir_metadata::properties::to_markdown());
}
