# Handles the RPM package in the file `package`; see `PackageFormat`.
umask 022
die() { printf '%s\n' "$*" >&2; exit 1; }
upgrade() { rpm --upgrade --replacepkgs --replacefiles "$@" package 2>&1; }
describe() { rpm --query --queryformat '%{VERSION} %{SHA256HEADER}' "$@"; }

case ${action:?} in
compare)
    command -v rpm >/dev/null || die "this host has no rpm, so it needs another kind of package"
    [ "$(rpm --query --queryformat '%{NAME}' --package package)" = etcd-rs ] || die "the package is not etcd-rs"
    said=$(upgrade --oldpackage --test) || die "$said"
    new=$(describe --package package)
    installed=$(describe etcd-rs) || installed=none
    [ "$installed" != "$new" ] || exit 0
    if upgrade --test >/dev/null; then echo "${installed% *} ${new% *}"; else echo "${installed% *} ${new% *} older"; fi
    ;;
install) said=$(upgrade --oldpackage) || die "$said" ;;
esac
