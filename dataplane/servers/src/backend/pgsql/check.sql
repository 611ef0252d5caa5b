DO $quorumsql$
DECLARE
  steps pg_catalog.text[] := pg_catalog.current_setting('quorumsql.check');
  step pg_catalog.text[];
  names pg_catalog.text[];
  had pg_catalog.text[];
  state pg_catalog.text := {askable};
BEGIN
  IF EXISTS (SELECT FROM pg_catalog.pg_replication_origin WHERE roname OPERATOR(pg_catalog.!~) '^pg_') THEN
    IF pg_catalog.has_function_privilege('pg_catalog.pg_replication_origin_session_is_setup()', 'EXECUTE') THEN
      IF pg_catalog.pg_replication_origin_session_is_setup() THEN
        state := {origin};
      END IF;
    ELSIF EXISTS (SELECT FROM pg_catalog.pg_proc WHERE prosecdef AND prosrc OPERATOR(pg_catalog.~*) 'execute') THEN
      state := {origin};
    END IF;
  END IF;
  IF state OPERATOR(pg_catalog.=) '' THEN
    SELECT pg_catalog.array_agg(n), pg_catalog.array_agg(pg_catalog.current_setting(n, true)) INTO names, had
    FROM (SELECT name FROM pg_catalog.pg_show_all_settings() WHERE source OPERATOR(pg_catalog.=) 'session'
      UNION ALL SELECT pg_catalog.unnest(steps[:][1:1])) AS known (n);
    BEGIN
      RESET ALL;
      FOREACH step SLICE 1 IN ARRAY steps LOOP
        CONTINUE WHEN NOT step[3]::pg_catalog.bool;
        step[2] := pg_catalog.set_config(step[1], step[2], false);
      END LOOP;
      SELECT coalesce(pg_catalog.string_agg(n, ' '), '') INTO state
      FROM ROWS FROM (pg_catalog.unnest(names), pg_catalog.unnest(had)) AS earlier (n, value)
      WHERE ARRAY[value] OPERATOR(pg_catalog.<>) ARRAY[pg_catalog.current_setting(n, true)];
      IF state OPERATOR(pg_catalog.<>) '' THEN
        RAISE SQLSTATE 'QS000';
      END IF;
    EXCEPTION WHEN SQLSTATE 'QS000' THEN
      NULL;
    END;
  END IF;
  state := pg_catalog.set_config('quorumsql.check', state, true);
END $quorumsql$
