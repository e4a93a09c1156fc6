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

INSERT INTO leasehold.lock (name, version, token_base, time_base, body) VALUES ('access', 4102577212770094, 4102577206749470, 4102577206783455, '1 2 2 redis://127.0.0.1:6379
d 00000001 0
c 13766042182883508300 1 60000000
+6023238 17881783594288632232 1 60000000 2 redis://127.0.0.1:6379 00000001
');
INSERT INTO leasehold.lock (name, version, token_base, time_base, body) VALUES ('live', 4102577212770238, 4102577212770174, 4102577216628353, '1 1
h bf0ace6e01d0804cb06705de728f1e21 1 4102577206749486 -9834565 30000000 0 l 1
w f828db6feffb51a84d647907c61a505c 1 2 -3815087 4277129 2000000 0
i bf0ace6e01d0804c {"host":"example","pid":742,"program":"sleep"}
i f828db6feffb51a8 {"host":"example","pid":830,"program":"sleep"}
+404529 1 f828db6feffb51a84d647907c61a505c 1 3 6000000 2000000 0
+2501363 1 f828db6feffb51a84d647907c61a505c 1 4 6000000 2000000 0
');

SELECT pg_catalog.setval('leasehold.version', 4102577219269925, true);

ALTER TABLE ONLY leasehold.lock
    ADD CONSTRAINT lock_pkey PRIMARY KEY (name);
