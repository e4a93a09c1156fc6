-- Makes tokens rise even if the sequence was lost. The distance of 1 s keeps away from numbers that are being drawn.
SELECT setval('{schema}.version', {now}) FROM {schema}.version WHERE last_value < {now} - 1000000;
