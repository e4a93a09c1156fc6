-- Makes tokens increase even if the sequence was lost. The margin of 1 s avoids numbers that are being drawn concurrently.
SELECT setval('{schema}.version', {now}) FROM {schema}.version WHERE last_value < {now} - 1000000;
