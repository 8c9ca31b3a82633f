# Sourced after the cases: each is a function whose name begins with case_, and runs in a folder of its own.
# The wanted ones are in $CASES, but for those in $WITHOUT; each verdict is appended to $RESULTS.

for name in ${CASES:-$(compgen -A function case_)}; do
    name=${name#case_}
    [[ " $WITHOUT " == *" $name "* ]] && continue
    printf 'began\t%s\t\n' "$name" >> "$RESULTS"
    mkdir -p "$TMPDIR/$name"
    (cd "$TMPDIR/$name" && HOME=$PWD && "case_$name") > "$TMPDIR/said" 2>&1 && verdict=ok || verdict=failed
    cat "$TMPDIR/said"
    printf '%s\t%s\t%s\n' $verdict "$name" "$(tail -n 3 "$TMPDIR/said" | tr '\n\t' '  ')" >> "$RESULTS"
done
