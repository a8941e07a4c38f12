//! Pairs the items of several steps.

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::NamedFile;

use super::outputs::Product;

/// An item of the joining step. Its files are in a directory for each earlier step.
pub(super) struct Row {
    pub(super) product: Product,
    /// Why the item fails instead of running.
    pub(super) problem: Option<String>,
}

/// The property by which items are matched.
#[derive(Clone, Copy)]
enum Key {
    Values,
    Name,
}

impl Key {
    fn of(self, Product { item, name, .. }: &Product) -> (Vec<Bytes>, u64) {
        match self {
            Self::Values => (item.values.clone(), item.repetition()),
            Self::Name => (vec![name.clone()], 0),
        }
    }

    /// Returns the position of each product by its key, except for the keys that several products have.
    fn index<'a>(self, products: impl Iterator<Item = &'a Product>) -> SortedMap<(Vec<Bytes>, u64), usize> {
        let mut positions = SortedMap::new();
        for (position, product) in products.enumerate() {
            positions.entry(self.of(product)).and_modify(|it| *it = None).or_insert(Some(position));
        }
        positions.into_iter().filter_map(|(key, position)| Some((key, position?))).collect()
    }
}

/// Joins the products of the step `first` with those of the `others`, in the order of the first. An item without exactly
/// one partner in each step becomes a row that fails, so that none is dropped silently.
pub(super) fn join(first: &str, products: Vec<Product>, others: Vec<(String, Vec<Product>)>) -> Vec<Row> {
    let row = |product: Product| Row {
        product: Product { files: below(first, product.files), ..product },
        problem: None,
    };
    let mut rows = Vec::from_iter(products.into_iter().map(row));
    let mut surplus = Vec::new();

    for (step, products) in others {
        let partners = partners(&rows, &products);
        let mut products = Vec::from_iter(products.into_iter().map(Some));
        for (position, row) in rows.iter_mut().enumerate() {
            match partners.get(&position).and_then(|partner| products[*partner].take()) {
                Some(partner) => row.product.files.extend(below(&step, partner.files)),
                None => row.problem = Some(unmatched(&row.product, first, &step)),
            }
        }

        for product in products.into_iter().flatten() {
            surplus.push(Row { problem: Some(unmatched(&product, &step, first)), product });
        }
    }
    rows.extend(surplus);
    rows
}

/// Returns the position of each row's partner. One key applies to all rows: the values if they match more items than the
/// names, as they do if the steps name their results differently.
fn partners(rows: &[Row], products: &[Product]) -> SortedMap<usize, usize> {
    let [by_name, by_values] = [Key::Name, Key::Values].map(|key| {
        let theirs = key.index(products.iter());
        let ours = key.index(rows.iter().map(|row| &row.product));
        SortedMap::from_iter(ours.into_iter().filter_map(|(key, row)| Some((row, *theirs.get(&key)?))))
    });
    if by_values.len() > by_name.len() { by_values } else { by_name }
}

/// Moves files into the directory of their step, which exists even if it is empty.
fn below(step: &str, mut files: Vec<(NamedFile, u32)>) -> Vec<(NamedFile, u32)> {
    for (file, _) in &mut files {
        file.path = [step.as_bytes(), b"/", &file.path].concat().into();
    }
    if files.is_empty() { vec![(NamedFile::directory(step.as_bytes()), 0)] } else { files }
}

fn unmatched(product: &Product, own: &str, other: &str) -> String {
    let name = String::from_utf8_lossy(&product.name);
    format!(
        "the item {name:.100} of step {own} does not match exactly one item of step {other}: give both steps the same \
         items, or equal names with out-name"
    )
}
