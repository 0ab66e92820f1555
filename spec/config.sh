#!/usr/bin/env bash
# Prints the TLC configuration of a row of mc/runs.tsv, or those of all rows:
#   spec/config.sh [NAME]
# It is the base configuration of the row's module, MODULE.cfg, with the changes in the row's last
# column. They are separated by "; ", and "-" stands for none:
#   MaxLog = 3              sets a constant
#   SYMMETRY LedSymmetry    sets SPECIFICATION, SYMMETRY or CONSTRAINT
#   INVARIANTS A B          checks only the INVARIANTS and PROPERTIES that the row names
#   INVARIANTS + A B        checks these in addition to those of the base; PROPERTIES likewise
#   -SYMMETRY               removes a section
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")"

# Both fill the variables of `configuration`.
read_base() {
    local line section rest
    while IFS= read -r line; do
        if [[ $line != ' '* ]]; then
            read -r section rest <<<"$line"
            sections[$section]=$rest
        elif [ "$section" = CONSTANTS ]; then
            read -r line <<<"$line"
            names+=("${line%% = *}")
            constants[${line%% = *}]=${line#* = }
        else
            sections[$section]+=" ${line##* }"
        fi
    done <"$1"
}

apply() {
    local change=$1
    case $change in
        -) ;;
        -SYMMETRY | -CONSTRAINT | -INVARIANTS | -PROPERTIES) sections[${change#-}]='' ;;
        'INVARIANTS + '* | 'PROPERTIES + '*) sections[${change%% *}]+=" ${change#* + }" ;;
        'INVARIANTS '* | 'PROPERTIES '*)
            $has_own_checks || sections[INVARIANTS]='' sections[PROPERTIES]=''
            has_own_checks=true
            sections[${change%% *}]=" ${change#* }"
            ;;
        'SPECIFICATION '* | 'SYMMETRY '* | 'CONSTRAINT '*) sections[${change%% *}]=${change#* } ;;
        *' = '*)
            [ -n "${constants[${change%% = *}]:-}" ] || return 1
            constants[${change%% = *}]=${change#* = }
            ;;
        *) return 1 ;;
    esac
}

configuration() {
    local base=$1 run=$2 change changes name words has_own_checks=false names=()
    local -A sections=() constants=()
    read_base "$base"
    IFS=';' read -r -a changes <<<"${3//; /;}"
    for change in "${changes[@]}"; do
        apply "$change" && continue
        echo "mc/runs.tsv, $run: \"$change\" changes no section or constant of $base" >&2
        exit 65
    done
    printf 'SPECIFICATION %s\nCONSTANTS\n' "${sections[SPECIFICATION]}"
    for name in "${names[@]}"; do
        echo "    $name = ${constants[$name]}"
    done
    for name in SYMMETRY CONSTRAINT; do
        [ -z "${sections[$name]:-}" ] || echo "$name ${sections[$name]}"
    done
    for name in INVARIANTS PROPERTIES; do
        read -r -a words <<<"${sections[$name]:-}"
        [ ${#words[@]} = 0 ] || { echo "$name" && printf '    %s\n' "${words[@]}"; }
    done
}

found=false
while IFS=$'\t' read -r module run _ _ _ _ _ changes; do
    [[ $module != '#'* && ${1:-$run} = "$run" ]] || continue
    configuration "${module%.tla}.cfg" "$run" "$changes"
    found=true
done <mc/runs.tsv
$found || { echo "mc/runs.tsv has no row named $1" >&2 && exit 64; }
