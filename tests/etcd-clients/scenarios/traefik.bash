# Traefik takes its routes from keys, and follows their changes.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

# Reads lines of KEY VALUE, and puts them below traefik/http/ in one transaction.
configure() {
    expect 'SUCCESS*' etcdctl txn < <(echo && sed 's|^|put traefik/http/|' && echo && echo)
}

# The backend is Traefik's own /ping. The header shows which configuration served the request.
add_route() {
    configure <<KEYS
routers/$1/rule Host(\`$1.test\`)
routers/$1/entrypoints/0 web
routers/$1/service backend
routers/$1/middlewares/0 $1
middlewares/$1/headers/customresponseheaders/X-Color $2
KEYS
}

recolor() {
    configure <<<"middlewares/$1/headers/customresponseheaders/X-Color $2"
}

# answers HOST 'STATUS COLOR'
answers() {
    eventually prints "$2" http --output /dev/null --write-out '%{http_code} %header{x-color}' \
        --header "Host: $1.test" "http://127.0.0.1:$web_port/ping"
}

start_cluster
pick_ports web_port ping_port

step 'a route from before the start'
configure <<<"services/backend/loadbalancer/servers/0/url http://127.0.0.1:$ping_port"
add_route shop red
serve traefik "$programs/traefik" --global.checknewversion=false --global.sendanonymoususage=false \
    --entrypoints.web.address="127.0.0.1:$web_port" --entrypoints.ping.address="127.0.0.1:$ping_port" \
    --ping.entrypoint=ping --log.level=INFO --log.nocolor \
    --providers.providersthrottleduration=10ms --providers.etcd.endpoints="${endpoints//http:\/\//}"
eventually is_listening "$web_port"
answers shop '200 red'
answers blog '404 '

step 'a new route, and a changed one'
add_route blog green
answers blog '200 green'
recolor shop blue
answers shop '200 blue'

kill_leader
step 'a changed route, a deleted one, and a new one'
answers shop '200 blue'
recolor shop yellow
answers shop '200 yellow'
expect 4 etcdctl del traefik/http/routers/blog/ --prefix
answers blog '404 '
add_route wiki white
answers wiki '200 white'
