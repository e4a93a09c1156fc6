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

INSERT INTO leasehold.lock (name, version, token_base, time_base, body) VALUES ('gpu:1', 4102577198987606, NULL, 4102577199037357, '1 1
h 9ba309bf138ab7f7d466a59e75427a96 1 +0 0 86400000000 0 l 0
i 9ba309bf138ab7f7 {"edits":1,"yields":1,"host":"example","pid":577,"program":"sleep"}
');
INSERT INTO leasehold.lock (name, version, token_base, time_base, body) VALUES ('gpu:0', 4102577196463710, NULL, 4102577197473279, '1 1
h 128a14deec96182f6710b0977b571033 1 +0 0 86400000000 0 l 0
i 128a14deec96182f {"edits":1,"yields":1,"host":"example","pid":544,"program":"sleep"}
');
INSERT INTO leasehold.lock (name, version, token_base, time_base, body) VALUES ('{notice}:pool:13aeec9e56492a66', 4102577201982217, 4102577201981897, 4102577203246187, '1 1
h 741c76edbbfe7d4abdd9a10bd58171a0 1 4102577200490457 -2744772 10000000 0 l 1
w c5eaab0f42b5adedce74c2f5312be514 1 1 -1245093 4754907 2000000 0
i 741c76edbbfe7d4a {"edits":1,"yields":1,"host":"example","pid":595,"program":"sleep"}
i c5eaab0f42b5aded {"edits":1,"yields":1,"host":"example","pid":609,"program":"sleep"}
+933685 1 c5eaab0f42b5adedce74c2f5312be514 1 2 6000000 2000000 0
');
INSERT INTO leasehold.lock (name, version, token_base, time_base, body) VALUES ('mixed', 4102577201982377, NULL, 4102577204774160, '1 65536
h 15acbdc45ad140bd1a8593632d544fd9 1 4102577196463470 -8296983 86391703017 0 l 0
w afb8c57e37b377d93836eb8a97dc4712 65536 4 -8057008 4230733 2000000 0
w d64911ce9713310ef4518566e9ddfbf5 65536 5 -7728706 5363139 2000000 0 ?1 2
w f94486c1cda370264b992c1345ce6df5 65536 5 -7496084 6000000 2000000 0 ?1 2
w f5340ba3007113a862bf3540480192fd 65536 5 -7384941 5059526 2000000 0 ?1 2
i 15acbdc45ad140bd {"edits":1,"yields":1,"host":"example","pid":455,"program":"sleep"}
i afb8c57e37b377d9 {"edits":1,"yields":1,"host":"example","pid":477,"program":"sleep"}
i d64911ce9713310e {"edits":1,"yields":1,"host":"example","pid":497,"program":"sleep"}
i f5340ba3007113a8 {"edits":1,"yields":1,"host":"example","pid":534,"program":"sleep"}
i f94486c1cda37026 {"edits":1,"yields":1,"host":"example","pid":519,"program":"sleep"}
');

SELECT pg_catalog.setval('leasehold.version', 4102577201982409, true);

ALTER TABLE ONLY leasehold.lock
    ADD CONSTRAINT lock_pkey PRIMARY KEY (name);
