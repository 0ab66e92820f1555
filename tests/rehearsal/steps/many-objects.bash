# kube-apiserver pages through many objects while they change. It has no cache of ConfigMaps, so
# each page after the first is a read of a past revision.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

MANY=/api/v1/namespaces/many/configmaps
MANY_COUNT=20000
PAGE_OBJECTS=500
# The objects have numbers of equal length, from this one on.
MANY_FIRST=100000

# send_all STATUS: takes lines of "METHOD PATH JSON", and expects this status for each.
send_all() {
    jq -rR --arg server "$server" --arg token "$token" '
        split(" ") as [$method, $path, $body] |
        "next", "cacert api.crt", "max-time 60", "output /dev/null", "write-out \"%{http_code}\\n\"",
        "request \($method)", "url \($server + $path | tojson)", "json \($body | tojson)",
        "header \"Authorization: Bearer \($token)\""' | tail -n +2 >requests
    curl --no-progress-meter --parallel --parallel-max 8 --config requests >statuses
    expect "$1" sort -u statuses
}

# configmaps METHOD TEXT: takes numbers, and prints the requests for those objects.
configmaps() {
    jq -r --arg method "$1" --arg text "$2" --arg path $MANY '"\($method) \($path)" +
        (if $method == "POST" then " " else "/o\(.) " end) +
        (if $method == "DELETE" then {} else {metadata: {name: "o\(.)"}, data: {text: ($text * 300)}} end | tojson)'
}

# Before this page, some objects change everywhere, and the last page loses one and gains one.
change_objects() {
    local end=$((MANY_FIRST + MANY_COUNT))
    seq $((MANY_FIRST + $1)) $PAGE_OBJECTS $((end - 1)) | configmaps PUT new | send_all 200
    echo $((end - $1)) | configmaps DELETE '' | send_all 200
    echo $((end + $1)) | configmaps POST new | send_all 201
}

# list_in_pages COMMAND: prints each object's name and text. The command runs between the pages.
list_in_pages() {
    local page next='' remaining
    for ((page = 1; page <= MANY_COUNT / PAGE_OBJECTS; page++)); do
        [ $page = 1 ] || "$1" $page >&2
        api "$MANY?limit=$PAGE_OBJECTS&continue=$next" --fail --output page.json
        jq -r '.items[] | "\(.metadata.name) \(.data.text[:3])"' page.json
        read -r remaining next < <(jq -r '.metadata | "\(.remainingItemCount // 0) \(.continue // "")"' page.json)
        [ "$remaining" = $((MANY_COUNT - page * PAGE_OBJECTS)) ] || fail "$remaining objects remain after page $page"
    done
}

pages_show_one_revision() {
    list_in_pages change_objects >paged
    seq -f 'o%.0f old' $MANY_FIRST $((MANY_FIRST + MANY_COUNT - 1)) | cmp - paged
}

the_next_list_shows_the_changes() {
    local pages=$((MANY_COUNT / PAGE_OBJECTS))
    list_in_pages true >paged
    expect $(((pages - 1) * (pages + 1))) grep -c ' new$' paged
}

step "Kubernetes creates $MANY_COUNT objects"
programs=$kubernetes expect '*created' kubectl create namespace many
seq $MANY_FIRST $((MANY_FIRST + MANY_COUNT - 1)) | configmaps POST old | send_all 201
judge pages_show_one_revision
judge the_next_list_shows_the_changes
