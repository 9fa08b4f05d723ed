# Creates $scratch. A member may have lost its whole data directory.
if [ ! -e "${data:?}" ]; then
    install -d -m 700 "$data"
    give_to_unit "$data"
fi
mkdir "${scratch:?}"
