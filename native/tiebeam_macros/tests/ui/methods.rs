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

    fn greet(&self, _name: &str) {}

    fn print(&self, _text: impl ToString) {}

    fn numbers(&self) -> impl Iterator<Item = u8> {
        0..3
    }
}

fn main() {}
