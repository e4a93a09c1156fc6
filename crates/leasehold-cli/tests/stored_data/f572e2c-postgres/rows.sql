CREATE SCHEMA leasehold;

CREATE TABLE leasehold.lock (
    name text NOT NULL COLLATE pg_catalog."C",
    version bigint NOT NULL,
    token_base bigint,
    time_base bigint NOT NULL,
    body text NOT NULL
);

CREATE SEQUENCE leasehold.version
    START WITH 1
    INCREMENT BY 16
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;

INSERT INTO leasehold.lock (name, version, token_base, time_base, body) VALUES ('live', 4102577192385761, 4102577192385697, 4102577192447514, '1 1
h 49a52e4f8305b7a4e09a08769cc109c9 1 +0 0 86400000000 0 l 0
i 49a52e4f8305b7a4 {"host":"example","pid":32708,"program":"sleep","label":"holder"}
+121775 1 28139a93c13a74142f40223c6fe421ba 1 1 6000000 2000000 0
i 28139a93c13a7414 {"host":"example","pid":32722,"program":"sleep","label":"first"}
+241447 1 b36e6270e3cec6951b5e23bd221d1168 1 1 6000000 2000000 0
i b36e6270e3cec695 {"host":"example","pid":32735,"program":"sleep","label":"second"}
');
INSERT INTO leasehold.lock (name, version, token_base, time_base, body) VALUES ('detached', 4102577192385793, NULL, 4102577192787582, '1 1
h 6247c96c8effd43fb26bf3201f9f8a9d 1 4102577192385777 -1928 86400000000 60000000 d 1
i 6247c96c8effd43f {"host":"example","pid":32743,"program":"leasehold acquire --ttl 1day"}
');
INSERT INTO leasehold.lock (name, version, token_base, time_base, body) VALUES ('cooldown', 4102577192385825, NULL, 4102577192922920, '1 1
h 61537f35f18cba574e5b73d3821db304 1 4102577192385809 -43645 86399957520 0 c 1
i 61537f35f18cba57 {"host":"example","pid":32747,"program":"true"}
');
INSERT INTO leasehold.lock (name, version, token_base, time_base, body) VALUES ('revoked', 4102577192385873, NULL, 4102577193036929, '1 1
h 8b4036528a5e27bf35776b18a8bd1aed 1 4102577192385841 -71759 86399937309 0 r 1
i 8b4036528a5e27bf {"host":"example","pid":32754,"program":"leasehold acquire --ttl 1day"}
');

SELECT pg_catalog.setval('leasehold.version', 4102577194590004, true);

ALTER TABLE ONLY leasehold.lock
    ADD CONSTRAINT lock_pkey PRIMARY KEY (name);
