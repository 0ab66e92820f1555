    # Keys and nodes.
    local found
    if found=$(${(Q)~words[1]} complete -- "${(@Q)words[2,CURRENT-1]}" "${(Q)PREFIX}" 2>/dev/null); then
        local -a all=(${(f)found})
        compadd -S '' -- ${(M)all:#*/}
        compadd -- ${all:#*/}
        return 0
    fi
