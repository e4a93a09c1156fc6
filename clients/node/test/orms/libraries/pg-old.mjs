// This version of pg does not know whether a transaction is open.

import oldPg from "pg-old";
import { open as openPg } from "../drivers/pg.mjs";

export const open = (url, database) => openPg(url, database, oldPg);
