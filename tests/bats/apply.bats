#!/usr/bin/env bats
# apply: its sources, and what it refuses.

load common
load jobs

mode=raft

prepare() {
    start_single
    export DISTDB_NODE=node1
}

# A file with this name and text is refused with these words, and nothing is stored.
is_refused() {
    printf '%b' "$2" >"$1"
    expect 65 ctl apply "$1" --prefix app/ --prune
    [[ $stderr == *"$3"* && -z $(ctl list app/) ]] || { echo "$stderr" && false; }
}

@test "only what differs is written, in one revision" {
    printf 'put %s\n' 'app/same 1' 'app/b old' 'app/extra 1' 'apple 1' | ctl batch
    printf '%s\n' same=1 b=new c=3 >.env.production
    expect 0 ctl apply .env.production --prefix app/ --prune --dry-run -v
    [ "$output" = $'~\tapp/b\told\tnew\n+\tapp/c\t3\n-\tapp/extra\t1' ]
    ctl apply .env.production --prefix app/
    [ "$(ctl list -o json | jq .mod_revision | xargs)" = '6 6 4 2 5' ]
    expect 0 ctl apply - -v --from env --prefix app/ --prune <.env.production
    [ "$output" = $'-\tapp/extra\t1' ]
    expect 2 ctl apply .env.production --prefix app --prune
    expect 2 ctl apply .env.production --prefix '' --prune
    expect 66 ctl apply missing --prefix app/ --prune
}

@test "all formats give the same keys, however they were saved" {
    printf '%s\n' '--- # note' 'a: &a {tls: no, v: 1.10}' 'b:' '  <<: *a' '  tls: 010' \
        'l: [1.0, no]' 't: |' '  ö' >f.yml
    printf '%s\n' 'l = [1.0, "no"] # note' 't = """' ö '"""' 'a = {tls = "no", v = 1.10}' '[b]' \
        'tls = "010"' 'v = 1.10' >f.toml
    printf '%s\n' '{"a": {"tls": "no", "v": 1.10}, "b/tls": "010",' \
        '"b": {"v": 1.10}, "l": [1.0, "no"], "t": "ö\n"}' >f.json
    printf '+\tp/%s\t%s\n' a/tls no a/v 1.10 b/tls 010 b/v 1.10 l '[1.0,"no"]' t 'ö\n' >wanted
    for file in f.yml f.toml f.json; do
        sed '1s/^/\xef\xbb\xbf/; s/$/\r/' $file >windows.$file
        iconv -f UTF-8 -t UTF-16 $file >wide.$file
        for saved in {,windows.,wide.}$file; do
            ctl apply "$saved" --prefix p/ --dry-run -v | diff - wanted
        done
    done
}

@test "a bad file is refused with its line" {
    for second in 'a: 2' 'b: !vault x' 'b: {{ x }}' 'b: *none' 'b: &b [*b]' 'b: \xf6' 'b: a text\0' \
        '--- {b: 1}' 'b: c: d'; do
        is_refused f.yaml "a: 1\n$second\n" 'f.yaml: line 2'
    done
    is_refused f.toml 'a = 1\nb = no\n' 'line 2'
    is_refused f.json '{"a/b": 1,\n"a": {"b": 2}}' 'line 2: the key app/a/b is set twice'
    is_refused f.json '{"a": 1,\n,}' 'line 2'
    is_refused f.yaml '# nothing\n---\n' empty
    is_refused f.json '{}' empty
}

@test "deep nesting, expanding aliases and large changes are refused" {
    deep=$(printf '[%.0s' {1..20000})
    is_refused f.yaml "a: $deep" 'line 1'
    is_refused f.yaml "${deep//[/- }" 'line 1'
    is_refused f.toml "a = $deep" 'line 1'
    is_refused f.json "$deep" 'line 1'
    is_refused f.yaml "a0: &a0 x\n$(for n in {0..40}; do echo "a$((n + 1)): &a$((n + 1)) [*a$n, *a$n]"; done)" aliases
    is_refused f.env "$(seq -f K%g=1 20001)" 'limited to 20000'
    mkdir large
    for n in {1..5}; do head -c 1000000 /dev/zero | tr '\0' x >"large/$n"; done
    expect 65 ctl apply large --prefix app/ --dry-run
    [[ $stderr == *'limited to'* ]]
    for value in 1 2; do seq -f K%g=$value 512 | ctl apply - --from env --prefix app/ >/dev/null; done
}

@test "a directory gives its files as they are, without git's and without those outside" {
    mkdir -p tree/.git tree/db
    touch tree/.git/config tree/db/.gitkeep outside
    expect 65 ctl apply tree --prefix app/ --prune
    printf '\xff\r\n' >tree/db/blob
    ln -s db/blob tree/link
    ctl apply tree --prefix app/
    [ "$(ctl list | cut -f 1 | xargs)" = 'app/db/blob app/link' ]
    ctl get app/link -o raw | cmp - tree/db/blob
    for target in ../outside .git/config .; do
        ln -sfn $target tree/link
        expect 65 ctl apply tree --prefix app/
    done
}

@test "after a concurrent change, nothing is applied" {
    # It stands in for ssh, and makes its change just before it passes on the transaction.
    mkdir fake
    cat >fake/ssh <<SCRIPT
#!/bin/bash
while IFS= read -r line; do
    [[ \$line != *'"transact'* ]] || "$bin/distdbctl" batch -f change >/dev/null
    printf '%s\n' "\$line"
done | "$bin/distdbctl" bridge
SCRIPT
    chmod +x fake/ssh
    printf '%s\n' same=1 new=1 >f.env
    for change in 'put app/same 2' 'put app/other 1' 'delete app/same'; do
        ctl put app/same 1
        echo "$change" >change
        PATH=$PWD/fake:$PATH expect 3 ctl --host localhost apply f.env --prefix app/
        [[ -z $output && $stderr == *'nothing was applied'* ]]
        expect 1 ctl get app/new
    done
    # With more keys than a transaction has conditions.
    seq -f K%g=1 100 699 | tee -a f.env | ctl import --prefix app/
    good=$(ctl put app/same 1 -v)
    ctl put app/same 2
    for command in 'apply f.env --prefix app/' "revert --prefix app/ $good"; do
        read -ra words <<<"$command"
        for change in 'delete app/K699' $'delete app/K699\nput app/K700 1'; do
            ctl put app/K699 1
            echo "$change" >change
            PATH=$PWD/fake:$PATH expect 3 ctl --host localhost "${words[@]}"
            [[ -z $output && $stderr == *'nothing was applied'* && $(ctl get app/same) == 2 ]]
        done
    done
    ctl apply f.env --prefix app/
    [ "$(ctl get app/K699)" = 1 ]
}

@test "indentation with no-break spaces is refused" {
    printf 'db:\n\302\240\302\240host: a\n' >f.yaml
    expect 65 ctl apply f.yaml --prefix app/
    [[ $stderr == *'line 2: '*'no-break space'* ]]
}

@test "a final newline gets a warning, and --trim drops one" {
    mkdir tree
    printf 'db1\n' >tree/HOST
    printf '5432\r\n' >tree/PORT
    printf 'a\nb\n\n' >tree/TEXT
    expect 0 ctl apply tree app/
    [[ $stderr == *'newline'*': 2 (first: app/HOST); --trim'* ]]
    ctl get app/HOST -o raw | cmp - tree/HOST
    expect 0 ctl apply tree app/ --trim
    [[ $stderr != *warning* && $(ctl exec app/ -- sh -c 'echo "$HOST:$PORT:$TEXT."') == $'db1:5432:a\nb\n.' ]]
    expect 2 ctl apply tree/HOST app/ --from env --trim
}

# The key l, as a file in this format gives it.
list_of() {
    printf '%b' "$2" | ctl apply - p/ --from "$1" >/dev/null
    ctl get p/l
}

@test "nulls, truth values and numbers in a list keep their type" {
    [ "$(list_of yaml 'l:\n- a: ~\n- a:\n- NULL\n- "~"\n- !!str ~\n')" = '[{"a":null},{"a":null},null,"~","~"]' ]
    [ "$(list_of yaml 'l: [True, +1, -0x10, 1_000, .5, 2., 1.10]')" = '[true,1,-16,1000,0.5,2.0,1.10]' ]
    [ "$(list_of yaml 'l: [no, 010, .inf, _1, 1.2.3, 0x, 1.x]')" = '["no","010",".inf","_1","1.2.3","0x","1.x"]' ]
    [ "$(list_of yaml 'l: [0_x1f, 0_b1, 2_e4, 1e_5]')" = '["0_x1f","0_b1","2_e4","1e_5"]' ]
    [ "$(list_of toml 'l = [1_000, 0xf_f, 0o17, 0b11, +1_0.5e1_0, inf]')" = '[1000,255,15,3,10.5e10,"inf"]' ]
    [ "$(list_of toml 'l = 1_000')$(list_of yaml 'l: ~')" = 1_000 ]
}

@test "null is an empty value, unless it is in quotes" {
    for null in '' '~' null Null NULL; do
        [ -z "$(list_of yaml "l: $null")" ]
        [ "$(list_of yaml "l: '$null'")" = "$null" ]
    done
    [ -z "$(list_of json '{"l": null}')" ]
}

@test "a file that sops has encrypted is refused" {
    is_refused f.yaml 'a: ENC[x]\nsops:\n  mac: ENC[y]\n' 'encrypted with sops'
    is_refused f.json '{"a": "ENC[x]", "sops": {"mac": "ENC[y]"}}' 'encrypted with sops'
    is_refused f.env 'A=ENC[x]\nsops_mac=ENC[y]\n' 'encrypted with sops'
    [ "$(list_of yaml 'sops: {version: 3}\nl: 1')" = 1 ]
}

@test "the variables of a .env file come from the file, and what export writes reads back" {
    P=other is_refused f.env 'l=${P}' 'single quotes'
    [ "$(P=other list_of env 'P=tiger\nl=db://app:${P}@db1')" = db://app:tiger@db1 ]
    for value in '$P ${P} $$ $(id)' "it's \$P \${P} \$\$" 'a\nb\$P' '$2y$10$A\b' $'a\nsops_mac=1'; do
        ctl put p/l "$value"
        ctl export p/ --format env >f.env
        expect 0 ctl apply f.env p/
        [ -z "$output" ]
    done
}

@test "YAML may continue brackets and quotes at any indentation" {
    cat >f.yaml <<'END'
a: [ # it's ]
  "x]", it's
]
text: |
  b: [
  ]
c:
  - d: &d {
    e: 1,
f: [
2]
  }
    g: "one
two"
h: not [ a list
i: 1
END
    expect 0 ctl apply f.yaml p/ -v
    printf '+\tp/%s\t%s\n' a $'["x]","it\'s"]' c '[{"d":{"e":1,"f":[2]},"g":"one two"}]' h 'not [ a list' \
        i 1 text 'b: [\n]\n' | diff - <(echo "$output")
    is_refused f.yaml 'a: [\n]\nb: c: d\n' 'line 3'
    is_refused f.yaml 'a: [1\nb: 2\n' 'line 2'
    is_refused f.yaml 'a: "x\n---\nb: y"\n' 'line '
    is_refused f.yaml 'a: [1,\n...\nb]\n' 'line '
}

@test "JSON may have comments and trailing commas, as in .NET" {
    printf '%s\r\n' '// it'\''s "{' '{ /* ] **/ "url": "http://h/*x*/,}", // "' '"ö": /*' '*/ 1, /**/ }' '// end' >f.json
    printf 'p/%s\t%s\n' url 'http://h/*x*/,}' ö 1 >wanted
    for command in apply import; do
        ctl $command f.json --prefix p/
        ctl list p/ | diff - wanted
        ctl delete --prefix p/
    done
    is_refused f.json '{"a": [\n# note\n]}' 'line 2: JSON allows no comments that begin with #'
    is_refused f.json '{"a": 1}\n/* note' 'line 2: a comment is not closed'
    for text in '/*\n*/{"a": [,]}' '{"a":\n,}' '{"a": 1\n/ }' '{"a":\n1/**/2}'; do
        is_refused f.json "$text" 'line 2: '
    done
    is_refused f.json '{"a": "\\#"}' 'invalid escape'
    [ "$(list_of json '{"l": [1, // one\n[2,],]}')" = '[1,[2]]' ]
}

@test "a named file without bytes has no keys, but an empty pipe or JSON file is refused" {
    ctl put app/kept 1
    for file in f.yaml f.toml .env f.properties; do
        : >$file
        expect 0 ctl apply $file app/
        expect 65 ctl apply $file app/ --prune
    done
    expect 0 ctl import .env
    expect 0 ctl import f.properties
    : >f.json
    expect 65 ctl apply f.json app/
    expect 65 ctl import f.json
    expect 65 ctl apply - app/ --from yaml <f.yaml
    expect 65 ctl apply <(false) app/ --from yaml
    expect 65 ctl import <(false) --from env
    [ "$(ctl list)" = $'app/kept\t1' ]
}

@test "several documents are refused, with a command that passes the first" {
    is_refused f.yaml '# base\n---\nport: 80\n---\n# test\nport: 81\n' 'line 4: a second document'
    command=${stderr##*one document: }
    command=${command/FILE/f.yaml}
    PATH=$bin:$PATH sh -c "${command/PREFIX/yaml/}"
    is_refused f.properties 'port=80\n#---\nport=81\n' 'line 2: a second document'
    command=${stderr##*one document: }
    sh -c "${command/FILE/f.properties}"
    ctl apply first.properties java/
    [ "$(ctl list)" = $'java/port\t80\nyaml/port\t80' ]
}

@test "the default of a variable is refused only if the environment gives another value" {
    for line in 'l=${l:-sqlite}' 'l="${ENGINE-sqlite}"' 'l=${OTHER:-${ENGINE:-sqlite}}'; do
        [ "$(list_of env "$line")" = sqlite ]
        [ "$(l=sqlite ENGINE=sqlite list_of env "$line")" = sqlite ]
        l=mysql ENGINE=mysql is_refused f.env "$line" 'the environment'
    done
    [ "$(l='' list_of env 'l=${l:-sqlite}')" = sqlite ]
    [ "$(B=other list_of env 'A=1\nl=${A:-${B:-2}}')" = 1 ]
}

@test "a properties file gives the values that Java reads, however it was saved" {
    command -v java || skip 'java is not installed'
    cat >shop.properties <<'END'
[first] = line
url=${DB_URL:jdbc:h2:mem:x}
  ! a comment is not continued \
db.url : jdbc\:postgresql\://db1
slogan We are #1, "it's" $$ `x`\t
a\ b\=c\:d==\u00f6\ud83d\ude00 Köln\q\\
#---
# Between comments, these lines are no separators.
#---
hosts = a,\
        # b,\

bare
twice=1
twice:2
last=\
END
    cat >Read.java <<'END'
import java.nio.file.*;

class Read {
    public static void main(String[] arguments) throws Exception {
        var all = new java.util.Properties();
        all.load(Files.newBufferedReader(Path.of("shop.properties")));
        for (var name : all.stringPropertyNames())
            Files.writeString(Path.of("java", name), all.getProperty(name));
    }
}
END
    mkdir java
    java Read.java
    ctl apply java p/
    ctl list p/ >wanted
    [ "$(wc -l <wanted)" = 9 ]
    sed '1s/^/\xef\xbb\xbf/; s/$/\r/' shop.properties >windows.properties
    tr '\n' '\r' <shop.properties | iconv -f UTF-8 -t UTF-16 >wide.PROPERTIES.example
    for file in {shop,windows}.properties wide.*; do
        for command in apply import; do
            ctl delete --prefix p/
            ctl $command "$file" --prefix p/
            ctl list p/ | diff - wanted
        done
    done
}

@test "a properties file is refused where Java fails, or gives no text or no name" {
    for line in 'a=C:\\\\x\\users' 'a=\\u+123' 'a=\\u12' 'a=\\ud83d' '=1'; do
        is_refused f.properties "port=80\n$line\n" 'line 2'
    done
    is_refused f.properties '{\n"data": "ENC[x]",\n"sops": {\n' 'encrypted with sops'
}
