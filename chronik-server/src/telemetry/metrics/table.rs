//! The macro that turns the table of metrics into fields, text and documentation.

/// One metric: everything but its value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Definition {
    /// The name that is scraped.
    pub(super) name: &'static str,
    /// The help text.
    pub(super) help: &'static str,
    /// The title of its part of the table.
    pub(super) section: &'static str,
}

macro_rules! metrics_table {
    ($(
        $(#[doc = $section_help:literal])+
        $section:ident: $Section:ident {
            $(
                $(#[doc = $help:literal])+
                $field:ident: $type:ty = $name:literal;
            )+
        }
    )+) => {
        /// All metrics of a node.
        #[derive(Debug, Default)]
        pub struct Metrics {
            $($(#[doc = $section_help])+ pub $section: $Section,)+
        }

        $(
            $(#[doc = $section_help])+
            #[derive(Debug, Default)]
            pub struct $Section {
                $($(#[doc = $help])+ pub $field: $type,)+
            }
        )+

        impl Metrics {
            /// Visits every metric with its definition, in the order of the table.
            fn visit(&self, visitor: &mut dyn FnMut(&table::Definition, &dyn series::Series)) {
                $(
                    let section = concat!($($section_help),+).trim_ascii();
                    $(
                        let definition = table::Definition {
                            name: $name,
                            help: concat!($($help),+).trim_ascii(),
                            section,
                        };
                        visitor(&definition, &self.$section.$field);
                    )+
                )+
            }
        }
    };
}

pub(super) use metrics_table;
