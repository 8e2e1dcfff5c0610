//! Checks that the modules of a directory import only from lower layers.

use super::source::{Source, strip_module};

/// Stands in a table for the items that the directory's `mod.rs` defines itself.
const PARENT: &str = "mod";

/// The order of the modules of one directory.
pub(super) struct Layers {
    /// The directory of the crate's sources, from the root of the workspace.
    pub(super) crate_src: &'static str,
    /// The path of the module whose children are ordered. It is empty for the top-level modules of the crate.
    pub(super) parent: &'static [&'static str],
    /// The children, from the lowest layer up.
    pub(super) layers: &'static [&'static [&'static str]],
    /// The imports that are allowed within a layer, each as importing and imported module.
    pub(super) same_layer_imports: &'static [(&'static str, &'static str)],
}

impl Layers {
    /// Describes every import that points upwards or sideways, and every module that the table lacks.
    ///
    /// The parent's own file may import all of its children. An item that it re-exports counts as an import of the
    /// child that it comes from.
    pub(super) fn find_violations(&self, sources: &[Source]) -> Vec<String> {
        let parent_file = sources.iter().find(|source| source.is_module(self.parent));
        let mut violations = Vec::new();

        for source in sources {
            let name = source.name();
            let Some(module) = source.child_of(self.parent) else {
                continue;
            };
            if self.layer_of(module).is_none() {
                violations.push(format!("{name} is in no layer"));
                continue;
            }

            for item in source.imported_children_of(self.parent) {
                let imported = match parent_file {
                    Some(parent_file) => self.origin_of(&item, parent_file),
                    None => Some(item),
                };
                if let Some(imported) = imported
                    && !self.allows_import(module, &imported)
                {
                    violations.push(format!("{name} imports {imported}"));
                }
            }
        }

        violations.dedup();
        violations
    }

    /// Returns the child that defines an item of the parent, or `None` if the item comes from outside the parent.
    fn origin_of(&self, item: &str, parent_file: &Source) -> Option<String> {
        if parent_file.declares("mod", item) {
            return Some(item.to_owned());
        }

        let path = parent_file.locate(&[item.to_owned()])?;
        match strip_module(&path, self.parent)? {
            [child, _, ..] => Some(child.clone()),
            _ => Some(PARENT.to_owned()),
        }
    }

    fn allows_import(&self, module: &str, imported: &str) -> bool {
        if module == imported {
            return true;
        }

        let Some(layer) = self.layer_of(module) else {
            return false;
        };
        let Some(imported_layer) = self.layer_of(imported) else {
            return false;
        };
        let is_listed = self.same_layer_imports.contains(&(module, imported));

        imported_layer < layer || (imported_layer == layer && is_listed)
    }

    fn layer_of(&self, module: &str) -> Option<usize> {
        self.layers.iter().position(|layer| layer.contains(&module))
    }
}
