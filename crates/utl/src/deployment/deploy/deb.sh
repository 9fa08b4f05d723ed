# Handles the Debian package in the file `package`; see `PackageFormat`.
umask 022
die() { printf '%s\n' "$*" >&2; exit 1; }

case ${action:?} in
compare)
    command -v dpkg >/dev/null || die "this host has no dpkg, so it needs another kind of package"
    name=$(dpkg-deb --field package Package)
    architecture=$(dpkg-deb --field package Architecture)
    [ "$name $architecture" = "etcd-rs $(dpkg --print-architecture)" ] ||
        die "the package is $name for $architecture, but this host needs etcd-rs for $(dpkg --print-architecture)"
    dpkg-deb --fsys-tarfile package >/dev/null
    installed=$(dpkg-query --show --showformat='${db:Status-Status} ${Version}' etcd-rs 2>/dev/null || true)
    new=$(dpkg-deb --field package Version)
    if [ "$installed" = "installed $new" ]; then
        dpkg-deb --fsys-tarfile package | tar -xO --wildcards '*usr/bin/etcd-rs' | cmp -s - /usr/bin/etcd-rs && exit
    fi
    case $installed in 'installed '*) installed=${installed#* } ;; *) echo "none $new" && exit ;; esac
    if dpkg --compare-versions "$new" lt "$installed"; then echo "$installed $new older"; else echo "$installed $new"; fi
    ;;
install)
    # Unattended upgrades may hold dpkg's lock.
    for _ in $(seq 150); do
        said=$(DEBIAN_FRONTEND=noninteractive dpkg --force-confold --force-confmiss --install package 2>&1) && exit
        case $said in *'locked by another process'* | *'was locked by'*) sleep 2 ;; *) break ;; esac
    done
    die "$said"
    ;;
esac
