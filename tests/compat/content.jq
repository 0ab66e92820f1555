# Compares recorded answers with today's, and prints each difference. Today's may have more fields.
#   jq --slurp --raw-output --slurpfile recorded FILE --from-file content.jq ANSWERS

def differences($today; $path):
    if type == "object" and ($today | type) == "object" then
        to_entries[] | .key as $key | .value | differences($today[$key]; "\($path).\($key)")
    elif type == "array" and ($today | type) == "array" and length == ($today | length) then
        to_entries[] | .key as $at | .value | differences($today[$at]; "\($path)[\($at)]")
    elif . == $today then empty
    else "\($path) was \(tojson), and is \($today | tojson)" end;

. as $answers | $recorded | to_entries[] | $answers[.key] as $answer | .value
    | (.request | tojson) as $request
    | .result | differences($answer.result // $answer; "\($request): result")
