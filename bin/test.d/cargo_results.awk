# Reads the output of `cargo test`. Appends its counts and times to the directory `report`, and for
# each failed test, `command` with the arguments that select it.

/^test .* <[0-9.]+s>$/ { print substr($NF, 2, length($NF) - 3), $2 >>(report "/times") }

# A binary prints this heading twice: before the output of its failed tests, and before their names.
/^failures:$/ { count = 0; listing = 1 }
listing && /^    [^ ]+$/ { failed[++count] = $1 }

/^test result: / {
    print "Rust", $4, $6, $8 >>(report "/counts")
    listing = 0
}

/error: test failed, to rerun pass `/ {
    split($0, parts, "`")
    target = parts[2]
    # Selecting one package would change the features of its dependencies, and rebuild them.
    sub(/^-p [^ ]+ /, "", target)
    # A binary that crashes names no test.
    if (!count) print command, target >>(report "/repeat")
    for (i = 1; i <= count; i++)
        print command, target, "-- --include-ignored --exact", failed[i] >>(report "/repeat")
    count = 0
}
