//! A stock outside the lock's store, which can check fencing tokens and detects double sales.
//!
//! In a sale, it stands for the resource that a lock protects. Items are numbered from 1.
//! A buyer reads the stock and then buys the item with that number, so two buyers that hold the
//! lock at once buy the same item.

use serde::{Deserialize, Serialize, Serializer};
use std::fmt;

/// A fencing token, and the id of the claim that it was granted to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencingProof {
    /// The fencing token.
    pub token: u64,
    /// The claim id.
    pub claim: String,
}

/// A buyer: the index of its process, and its index in that process.
pub type Buyer = (usize, u32);

/// The stock and its ledger.
#[derive(Debug, Default)]
pub struct Shop {
    stock: u64,
    checks_tokens: bool,
    newest: Option<FencingProof>,
    /// The first buyer of each item.
    ledger: Vec<Option<Buyer>>,
    /// The number of sales.
    pub sold: u64,
    /// The number of sales of an item that was already sold.
    pub oversold: u64,
    /// The number of reads and sales that were rejected for a stale token.
    pub fenced: u64,
    /// The first item that was sold twice, and its two buyers.
    pub first_oversold: Option<DoubleSale>,
}

/// An item that was sold twice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DoubleSale {
    /// The number of the item.
    pub item: u64,
    /// The two buyers.
    #[serde(serialize_with = "serialize_buyers")]
    pub buyers: [Buyer; 2],
}

impl fmt::Display for DoubleSale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name =
            |(process, buyer): Buyer| format!("buyer {} of process {}", buyer + 1, process + 1);
        let [first, second] = self.buyers.map(name);
        write!(f, "item {} to {first} and {second}", self.item)
    }
}

/// Writes each buyer as `PROCESS.BUYER`, counting from 1.
fn serialize_buyers<S: Serializer>(buyers: &[Buyer; 2], serializer: S) -> Result<S::Ok, S::Error> {
    let name = |(process, buyer): Buyer| format!("{}.{}", process + 1, buyer + 1);
    buyers.map(name).serialize(serializer)
}

/// The token is older than one that the shop has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StaleToken;

impl Shop {
    /// Creates a shop with `stock` items.
    pub fn new(stock: u64, checks_tokens: bool) -> Shop {
        let items = usize::try_from(stock).unwrap_or(0);
        Shop {
            stock,
            checks_tokens,
            ledger: vec![None; items],
            ..Shop::default()
        }
    }

    /// Returns the stock as last written, which a double sale can set back.
    pub fn stock(&self) -> u64 {
        self.stock
    }

    /// Returns the stock to a buyer. With the token check, the shop records the token of a read
    /// too. Otherwise an older holder could sell between this read and the sale that relies on it.
    ///
    /// # Errors
    /// [`StaleToken`] if the shop checks tokens and has seen a newer one.
    pub fn read_stock(&mut self, proof: Option<&FencingProof>) -> Result<u64, StaleToken> {
        self.check_token(proof)?;
        Ok(self.stock)
    }

    /// Sells `item`, the last one when the buyer read the stock, and writes the remaining stock.
    /// Any token check happens in the same step. Without one, the shop trusts the buyer.
    ///
    /// # Errors
    /// [`StaleToken`] if the shop checks tokens and has seen a newer one, or has no such item.
    pub fn sell(
        &mut self,
        buyer: Buyer,
        item: u64,
        proof: Option<&FencingProof>,
    ) -> Result<(), StaleToken> {
        self.check_token(proof)?;
        let Some(entry) = item
            .checked_sub(1)
            .and_then(|index| self.ledger.get_mut(usize::try_from(index).ok()?))
        else {
            return Err(StaleToken);
        };

        self.stock = item - 1;
        self.sold += 1;
        match entry {
            None => *entry = Some(buyer),
            Some(first) => {
                self.oversold += 1;
                let buyers = [*first, buyer];
                self.first_oversold
                    .get_or_insert(DoubleSale { item, buyers });
            }
        }

        Ok(())
    }

    fn check_token(&mut self, proof: Option<&FencingProof>) -> Result<(), StaleToken> {
        let (true, Some(proof)) = (self.checks_tokens, proof) else {
            return Ok(());
        };

        // An equal token of another claim means that the store lost its counter.
        let is_valid = self
            .newest
            .as_ref()
            .is_none_or(|last| proof.token > last.token || proof == last);
        if !is_valid {
            self.fenced += 1;
            return Err(StaleToken);
        }

        self.newest = Some(proof.clone());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proof(token: u64) -> Option<FencingProof> {
        Some(FencingProof {
            token,
            claim: format!("claim {token}"),
        })
    }

    #[test]
    fn sale_after_stale_read_sells_item_twice() {
        let mut shop = Shop::new(10, false);
        let old = shop.read_stock(None).unwrap();
        let new = shop.read_stock(None).unwrap();
        shop.sell((1, 4), new, None).unwrap();
        shop.sell((0, 0), old, None).unwrap();
        assert_eq!((shop.sold, shop.oversold, shop.stock()), (2, 1, 9));
        let double = shop.first_oversold.unwrap();
        assert_eq!(
            double.to_string(),
            "item 10 to buyer 5 of process 2 and buyer 1 of process 1"
        );
        assert_eq!(
            serde_json::to_string(&double).unwrap(),
            r#"{"item":10,"buyers":["2.5","1.1"]}"#
        );
    }

    #[test]
    fn token_check_rejects_older_token() {
        let mut shop = Shop::new(10, true);
        let old = proof(3);
        let new = proof(4);
        let item = shop.read_stock(old.as_ref()).unwrap();
        assert_eq!(shop.read_stock(new.as_ref()), Ok(item));
        assert_eq!(shop.sell((0, 0), item, old.as_ref()), Err(StaleToken));
        assert_eq!(shop.sell((1, 0), item, new.as_ref()), Ok(()));
        assert_eq!(shop.read_stock(old.as_ref()), Err(StaleToken));
        assert_eq!((shop.sold, shop.oversold, shop.fenced), (1, 0, 2));
    }

    #[test]
    fn equal_token_of_another_claim_is_rejected() {
        let mut shop = Shop::new(10, true);
        shop.read_stock(proof(3).as_ref()).unwrap();
        let duplicate = Some(FencingProof {
            token: 3,
            claim: "another".into(),
        });
        assert_eq!(shop.read_stock(duplicate.as_ref()), Err(StaleToken));
        assert_eq!(shop.read_stock(proof(3).as_ref()), Ok(10));
    }

    #[test]
    fn item_outside_stock_is_rejected() {
        let mut shop = Shop::new(1, false);
        assert_eq!(shop.sell((0, 0), 0, None), Err(StaleToken));
        assert_eq!(shop.sell((0, 0), 2, None), Err(StaleToken));
        assert_eq!((shop.sold, shop.stock()), (0, 1));
    }
}
