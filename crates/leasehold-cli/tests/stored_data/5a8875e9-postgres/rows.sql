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

INSERT INTO leasehold.lock (name, version, token_base, time_base, body) VALUES ('readers', 4102577354110164, NULL, 4102577354359280, '1 65536 e 6000000 65534
h 2f0ab975e2ccd59d5f0cb059b7793f83 1 4102577353016757 -505054 86399494946 0 l 0
h 60fc99132141ebe8add9ffdc0f4c72d8 1 4102577354110100 -221019 86399778981 0 l 0
w bebfbed563727387d8032404a2292da1 65536 1 0 6000000 2000000 0
i 2f0ab975e2ccd59d {"edits":1,"host":"example","pid":4432,"program":"sleep"}
i 60fc99132141ebe8 {"edits":1,"host":"example","pid":4466,"program":"sleep"}
i bebfbed563727387 {"edits":1,"host":"example","pid":4498,"program":"sleep"}
');
INSERT INTO leasehold.lock (name, version, token_base, time_base, body) VALUES ('semaphore', 4102577354110196, 4102577353016661, 4102577353030107, '1 3 e 6544147 0
h 727e0dafe8c874ddb1a53de43ee6ef24 2 +0 0 86400000000 0 l 0
h 36fbfa6e42b5117a6fec88c770a81865 1 4102577353016693 344952 86400344952 0 l 0
i 727e0dafe8c874dd {"edits":1,"host":"example","pid":4346,"program":"sleep"}
i 36fbfa6e42b5117a {"edits":1,"host":"example","pid":4387,"program":"sleep"}
w f988008d41ea2ed58a9b6b72bad56a5c 2 2 544147 8598717 2000000 0
i f988008d41ea2ed5 {"edits":1,"host":"example","pid":4413,"program":"sleep"}
');

SELECT pg_catalog.setval('leasehold.version', 4102577354110196, true);

ALTER TABLE ONLY leasehold.lock
    ADD CONSTRAINT lock_pkey PRIMARY KEY (name);
