//! NIFs on a dirty scheduler.

mod work;

#[derive(rustler::NifStruct)]
#[module = "Bench.Product"]
struct Product {
    id: u32,
    name: String,
    cents: u32,
}

#[rustler::nif(schedule = "DirtyCpu")]
fn discount(products: Vec<Product>) -> Vec<Product> {
    let discount = |product: Product| Product {
        cents: work::discounted(product.cents),
        ..product
    };
    products.into_iter().map(discount).collect()
}

#[rustler::nif(schedule = "DirtyCpu")]
fn to_html(markdown: &str) -> String {
    work::to_html(markdown)
}

/// Copies nothing, so it measures only the scheduler switch.
#[rustler::nif(schedule = "DirtyCpu")]
fn echo(term: rustler::Term<'_>) -> rustler::Term<'_> {
    term
}

rustler::init!("Elixir.Bench.Nif");
