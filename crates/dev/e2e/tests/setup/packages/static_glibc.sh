# Compiles the module $1 into a small static program, and runs that on a host that resolves names with a module of
# glibc only. The caller gives this script mounts and a network of its own.
set -eux

cat >main.rs <<END
#[path = "$1"]
mod static_glibc;

unsafe extern "C" {
    fn dlsym(library: usize, name: *const std::ffi::c_char) -> usize;
}

fn main() {
    static_glibc::resolve_without_modules();
    assert_ne!(unsafe { dlsym(0, c"getrandom".as_ptr()) }, 0);
    println!("{:?}", std::net::ToSocketAddrs::to_socket_addrs("member:2379").unwrap());
}
END
rustc --edition 2024 -C target-feature=+crt-static main.rs

echo '127.0.0.7 member' >hosts
echo 'hosts: absent' >nsswitch.conf
mount --bind hosts /etc/hosts
mount --bind nsswitch.conf /etc/nsswitch.conf
./main | grep -F 127.0.0.7:2379
