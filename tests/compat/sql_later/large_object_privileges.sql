CREATE ROLE object_reader;
SELECT lo_create(95001);
GRANT SELECT ON LARGE OBJECT 95001 TO object_reader;
SELECT has_largeobject_privilege(95001, 'UPDATE') AS own, has_largeobject_privilege('object_reader', 95001, 'SELECT') AS reads,
    has_largeobject_privilege('object_reader', 95001, 'UPDATE, SELECT WITH GRANT OPTION') AS writes;
SELECT has_largeobject_privilege(95001, 'DELETE');
SELECT lo_unlink(95001);
DROP ROLE object_reader;
