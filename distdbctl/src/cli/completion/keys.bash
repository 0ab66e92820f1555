    # Keys and nodes. Bash has split the words at = and :, and replaces only the last piece.
    local piece typed=() is_joined='' found
    for piece in "${COMP_WORDS[@]:1:COMP_CWORD}"; do
        if [[ ($is_joined && $piece) || ($piece == [=:] && ${#typed[@]} -gt 0) ]]; then typed[-1]+=$piece; else typed+=("$piece"); fi
        if [[ $piece == [=:] ]]; then is_joined=yes piece=''; else is_joined=''; fi
    done
    local kept=${typed[-1]%"$piece"} quote=${piece%%[^\"\']*}
    typed[-1]=$kept${piece#"$quote"}
    # shellcheck disable=SC2162  # It is to remove the backslashes.
    IFS='' read piece <<<"${typed[-1]}"
    if found=$("${COMP_WORDS[0]/#\~\//$HOME/}" complete -- "${typed[@]:0:${#typed[@]}-1}" "$piece" 2>/dev/null); then
        COMPREPLY=()
        compopt +o default +o bashdefault 2>/dev/null
        # After "" no quote is open, and none would protect what is inserted.
        [ ${#quote} -le 1 ] || return 0
        while IFS='' read -r piece && [ -n "$piece" ]; do
            piece=${piece#"$kept"}
            # Anybody may have chosen a key, so it must not become a command.
            [ -z "$quote" ] || [[ $piece != *[\"\'\$\`\\!]* ]] || continue
            [ -n "$quote" ] || printf -v piece %q "$piece"
            COMPREPLY+=("$piece")
        done <<<"$found"
        [[ ${COMPREPLY[0]:-} != */ ]] || compopt -o nospace 2>/dev/null
        return 0
    fi
