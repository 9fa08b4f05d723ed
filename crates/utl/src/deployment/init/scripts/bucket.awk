# Prints shell commands that export the variables of bucket.env. It reads that file as systemd does on the hosts, so no
# part of a value is expanded or run. It exports only the variables of the clouds, of proxies and of TLS.

{
    text = text $0 "\n"
}

# Removes the start of the text that a pattern matches, and returns it.
function take(pattern,    taken) {
    if (!match(text, "^(" pattern ")")) return ""
    taken = substr(text, 1, RLENGTH)
    text = substr(text, RLENGTH + 1)
    return taken
}

function read_value(    value, spaces, letter) {
    for (take("[ \t]+"); text ~ /^["']/; take("[ \t]+")) {
        if (take("'") != "") {
            value = value take("[^']+")
            take("'")
            continue
        }
        take("\"")
        while (text != "" && take("\"") == "") {
            if (take("\\\\\n") != "") continue
            if (text ~ /^\\["\\`$]/) take("\\\\")
            value = value take(".|\n")
        }
    }
    while (text ~ /^[^\r\n]/) {
        spaces = spaces take("[ \t]+")
        if (take("\\\\") != "") letter = take("[\r\n]") == "" ? take(".") : ""
        else if ((letter = take("[^\r\n]")) == "") break
        value = value spaces letter
        spaces = ""
    }
    return value
}

END {
    for (take("[ \t\r\n]+"); text != ""; take("[ \t\r\n]+")) {
        if (take("[#;][^\r\n]*") != "") continue
        name = take("[^=\r\n]+")
        if (take("=") == "") continue
        gsub(/^export +|[ \t]+$/, "", name)
        count = split(read_value(), parts, "'")
        if (name !~ /^((AWS|AZURE|GOOGLE|SSL)_[A-Z0-9_]+|[A-Z]+_PROXY|[a-z]+_proxy)$/) continue
        quoted = ""
        for (part = 1; part <= count; part++) quoted = quoted (part > 1 ? "'\\''" : "") parts[part]
        print "export " name "='" quoted "'"
    }
}
