DO $quorumsql$
DECLARE
  steps pg_catalog.text[] := pg_catalog.current_setting('quorumsql.check');
  step pg_catalog.text[];
  names pg_catalog.text[];
  had pg_catalog.text[];
  pins pg_catalog.text := {askable};
BEGIN
  IF pins OPERATOR(pg_catalog.=) '' THEN
    SELECT pg_catalog.array_agg(n), pg_catalog.array_agg(pg_catalog.current_setting(n, true)) INTO names, had
    FROM (SELECT name FROM pg_catalog.pg_show_all_settings() WHERE source OPERATOR(pg_catalog.=) 'session'
      UNION ALL SELECT pg_catalog.unnest(steps[:][1:1])) AS known (n);
    BEGIN
      RESET ALL;
      FOREACH step SLICE 1 IN ARRAY steps LOOP
        step[2] := pg_catalog.set_config(step[1], step[2], false);
      END LOOP;
      IF had OPERATOR(pg_catalog.<>)
        ARRAY(SELECT pg_catalog.current_setting(n, true) FROM pg_catalog.unnest(names) AS n) THEN
        RAISE SQLSTATE 'QS000';
      END IF;
    EXCEPTION WHEN SQLSTATE 'QS000' THEN
      pins := {settings};
    END;
  END IF;
  pins := pg_catalog.set_config('quorumsql.check', pins, true);
END $quorumsql$
