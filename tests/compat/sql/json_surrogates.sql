-- diverges: JSON errors have no CONTEXT with the surrounding input
select json '{ "a":  "\ud83dX" }' ->> 'a';
-- diverges: JSON errors have no CONTEXT with the surrounding input
select json '{ "a":  "\ude04X" }' ->> 'a';
select json '{ "a":  "\ud83d\ude04X" }' ->> 'a';
-- diverges: JSON errors have no CONTEXT with the surrounding input
select json '{ "a":  "\u0000X" }' ->> 'a';
-- diverges: JSON errors have no CONTEXT with the surrounding input
select json_object_keys('{ "\ud83d":  1 }');
-- diverges: JSON errors have no CONTEXT with the surrounding input
select * from json_each('{ "\ud83d":  1 }');
-- diverges: JSON errors have no CONTEXT with the surrounding input
select * from json_each_text('{ "a":  "\ud83d" }');
-- diverges: JSON errors have no CONTEXT with the surrounding input
select json_array_elements_text('["\ud83d"]');
select json_array_elements('["\ud83d"]');
-- diverges: JSON errors have no CONTEXT with the surrounding input
select '["\ud83d"]'::json ->> 0;
-- diverges: JSON errors have no CONTEXT with the surrounding input
select '["\ud83d"]'::json #>> '{0}';
-- diverges: JSON errors have no CONTEXT with the surrounding input
select * from json_to_record('{ "a":  "\ud83d" }') as x(a text);
select json_typeof('"\ud83d"'), '"\ud83d"'::json;
-- diverges: JSON errors have no CONTEXT with the surrounding input
select json_strip_nulls('{"a":"\ud83d"}');
select json_array_length('["\ud83d"]');
-- diverges: JSON errors have no CONTEXT with the surrounding input
select json_extract_path_text('{"a":"\ud83d"}', 'a');
select '{"a":"\ud83d"}'::json::text;
select json_build_object('x', '{"a":"\ud83d"}'::json);
select json_agg('{"a":"\ud83d"}'::json);
-- diverges: JSON errors have no CONTEXT with the surrounding input
select json '{ "a":  "\ud83d\ud83d" }' -> 'b';
-- diverges: JSON errors have no CONTEXT with the surrounding input
select json '{ "a":  "\u0000", "b": 1 }' ->> 'b';
-- diverges: JSON errors have no CONTEXT with the surrounding input
select json '[["\ud83d"], 1]' -> 1;
-- diverges: JSON errors have no CONTEXT with the surrounding input
select json '{"a": "\ud83d", "b": 1}' #> '{b}';
-- diverges: JSON errors have no CONTEXT with the surrounding input
select * from json_each('{ "a":  "\ud83d" }');
select json '{"a": "\ud83d\ude04 \u00e9 \\u0000"}' -> 'a', json '{"a": "\ud83d\ude04 \u00e9 \\u0000"}' ->> 'a';
