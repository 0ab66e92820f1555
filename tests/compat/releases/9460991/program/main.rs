//! A program written against `common` as of commit 9460991. It must compile and run unchanged.

mod answers;
mod node;
mod requests;

use common::ops::request::Call;

fn main() {
    let requests = requests::all();
    for request in &requests {
        let line = requests::call(request.clone()).to_line();
        let parsed = Call::parse(line.trim_ascii_end()).expect("a valid line");
        assert_eq!(&parsed.request, request);
    }
    requests::tagged_put_has_the_released_line();
    answers::released_lines_parse();
    node::single_node_stores_a_key();
    println!("built {} requests, parsed answers, and stepped a node", requests.len());
}
