
# Keys and nodes.
function __fish_distdbctl_live
    set -l words (commandline -opc)
    set -l typed (commandline -ct | string unescape)
    set -e words[1]
    set -g __fish_distdbctl_found (command distdbctl complete -- $words "$typed" 2>/dev/null)
end
complete -c distdbctl -f -n __fish_distdbctl_live -a '$__fish_distdbctl_found'
complete -c distdbctl -l node -x -n __fish_distdbctl_live -a '(string replace -r "^--node=" "" -- $__fish_distdbctl_found)'
