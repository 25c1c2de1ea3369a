extern crate self as tiebeam_node;

#[path = "support/service.rs"]
mod service;

struct Billing;

#[tiebeam_macros::service]
impl Billing {
    fn new() -> Self {
        Self
    }

    fn reset(&mut self) {}

    fn close(self) {}

    fn echo<T>(&self, _value: T) {}

    unsafe fn peek(&self) {}

    fn start_link(&self) {}

    fn greet(&self, _name: &mut str) {}

    fn pair(&self, _pair: (&str, u8)) {}

    fn print(&self, _text: impl ToString) {}

    fn when(&self, _time: u8) {}

    fn unquote(&self, _text: &str) {}

    #[service(name = "is it?")]
    fn is_it(&self) {}

    fn save(&self) {}

    #[service(name = "save")]
    fn store(&self) {}

    #[service(read_ahead)]
    fn rows(&self) {}
}

fn main() {
    service::run(Billing::new());
}
